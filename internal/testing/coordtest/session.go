package coordtest

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// localSession is an instance's view of one of its sessions. Guarded by sessionManager.mu.
type localSession struct {
	until       time.Time // when the session starts ending
	ending      chan struct{}
	ended       chan struct{}
	timer       *time.Timer   // closes ending, then ended
	gone        chan struct{} // closed when the replica no longer has the session
	unconfirmed bool          // not trusted until the next confirmation
}

// sessionManager holds the sessions of an instance.
type sessionManager struct {
	mu      sync.Mutex
	byID    map[string]*localSession
	current string        // the newest session, while the replica has it
	changed chan struct{} // closed and replaced at each change
	fault   func() Fault  // chooses a fault for each keep-alive

	// The marks of the instance end with its session, so the next session sets them again.
	drain, cordon *fsm.Mark
}

func (m *sessionManager) init() {
	m.byID = make(map[string]*localSession)
	m.changed = make(chan struct{})
}

// notify wakes the callers of Session. m.mu is held.
func (m *sessionManager) notify() {
	close(m.changed)
	m.changed = make(chan struct{})
}

// observe records the marks of the instance, and ends the current session if the replica
// no longer has it.
func (m *sessionManager) observe(v *fsm.View, instanceID string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if s, ok := v.Instance(instanceID); ok {
		m.drain, m.cordon = s.Drain, s.Cordon
	}
	if _, live := v.Session(m.current); !live && m.current != "" {
		t := m.byID[m.current]
		m.current = ""
		m.finish(t)
		close(t.gone)
	}
}

// finish ends a session at once, without a stop budget. m.mu is held.
func (m *sessionManager) finish(t *localSession) {
	if t.timer != nil {
		t.timer.Stop()
	}
	closeOnce(t.ending)
	closeOnce(t.ended)
	m.notify()
}

// closeOnce closes c unless it is closed. The caller holds the lock that guards c.
func closeOnce(c chan struct{}) {
	if !syncutil.IsClosed(c) {
		close(c)
	}
}

// marks returns the commands that restore the marks of the instance.
func (m *sessionManager) marks(instanceID string) (ops []*fsm.MarkInstance) {
	m.mu.Lock()
	defer m.mu.Unlock()
	add := func(kind fsmMark, mark *fsm.Mark) {
		if mark != nil {
			ops = append(ops, &fsm.MarkInstance{InstanceId: instanceID, Mark: kind, By: mark.By, Reason: mark.Reason, ExpiresInMs: mark.ExpiresIn.Milliseconds()})
		}
	}
	add(fsm.MarkDrain, m.drain)
	add(fsm.MarkCordon, m.cordon)
	return ops
}

// FaultKeepAlives sets the function that chooses a fault for each keep-alive. Nil means no
// faults.
func (i *Instance) FaultKeepAlives(f func() Fault) {
	i.sessions.mu.Lock()
	i.sessions.fault = f
	i.sessions.mu.Unlock()
	i.mu.Lock()
	defer i.mu.Unlock()
	i.retry()
}

// Doubt makes the session untrusted until the next confirmed keep-alive, as a host suspend
// does.
func (i *Instance) Doubt() {
	m := &i.sessions
	m.mu.Lock()
	defer m.mu.Unlock()
	if t := m.byID[m.current]; t != nil {
		t.unconfirmed = true
	}
}

// Session waits for an open, valid session and returns its ID.
func (i *Instance) Session(ctx context.Context) (string, error) {
	m := &i.sessions
	for {
		m.mu.Lock()
		id, changed := m.current, m.changed
		m.mu.Unlock()
		if id != "" && i.Trusted(id) > 0 {
			return id, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return "", timedOut(ctx, fsm.CodeNoQuorum, "no session is open and confirmed")
		case <-i.drained:
			return "", fsm.Errorf(fsm.CodeClosing, "the node is leaving")
		case <-i.life.Done():
			return "", fsm.Errorf(fsm.CodeClosing, "the process is dead")
		}
	}
}

// SessionEnding returns a channel that is closed TTL - Margin - StopBudget after the last
// confirmed keep-alive was sent, or when the cluster ends the session.
func (i *Instance) SessionEnding(id string) <-chan struct{} {
	i.sessions.mu.Lock()
	defer i.sessions.mu.Unlock()
	return i.sessions.of(id).ending
}

// SessionEnded returns a channel that is closed TTL - Margin after the last confirmed
// keep-alive was sent, or when the cluster ends the session.
func (i *Instance) SessionEnded(id string) <-chan struct{} {
	i.sessions.mu.Lock()
	defer i.sessions.mu.Unlock()
	return i.sessions.of(id).ended
}

// of returns a session. An unknown session counts as ended. m.mu is held.
func (m *sessionManager) of(id string) *localSession {
	if t := m.byID[id]; t != nil {
		return t
	}
	t := &localSession{ending: make(chan struct{}), ended: make(chan struct{})}
	close(t.ending)
	close(t.ended)
	m.byID[id] = t
	return t
}

// Trusted returns the time left until the session is ending.
func (i *Instance) Trusted(id string) time.Duration {
	i.sessions.mu.Lock()
	defer i.sessions.mu.Unlock()
	t := i.sessions.of(id)
	if t.unconfirmed || syncutil.IsClosed(t.ending) {
		return 0
	}
	return time.Until(t.until)
}

// Confirm sends a keep-alive and returns once it is confirmed.
func (i *Instance) Confirm(ctx context.Context, id string) error {
	ending := i.SessionEnding(id)
	var err error
	if !syncutil.IsClosed(ending) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		go func() {
			select {
			case <-ending:
				cancel()
			case <-i.life.Done():
				cancel()
			case <-ctx.Done():
			}
		}()
		err = i.keepAlive(ctx, id)
	}
	if syncutil.IsClosed(ending) {
		return fsm.Errorf(fsm.CodeSessionExpired, "the session has ended")
	}
	return err
}

// keepAlive sends one keep-alive and applies the response.
func (i *Instance) keepAlive(ctx context.Context, id string) error {
	sent := time.Now()
	i.mu.Lock()
	faultsChanged := i.changed // read before the fault, so that no change is missed
	i.mu.Unlock()
	i.sessions.mu.Lock()
	fault := i.sessions.fault
	i.sessions.mu.Unlock()
	outcome := None
	if fault != nil {
		outcome = fault()
	}
	switch outcome {
	case Drop:
		return i.awaitFaultChange(ctx, faultsChanged, fsm.CodeNoQuorum)
	case Refuse, Doubt:
		return fsm.Errorf(fsm.CodeNoQuorum, "injected fault: refused")
	}
	if i.reachLeader(ctx) != nil {
		return timedOut(ctx, fsm.CodeNoQuorum, "no leader was reached in time")
	}
	changed, ok := i.w.renew(id)
	switch outcome {
	case LoseReply:
		return i.awaitFaultChange(ctx, faultsChanged, fsm.CodeUncertain)
	case DoubtDone:
		return fsm.Errorf(fsm.CodeUncertain, "injected fault: invalid response")
	}
	if i.delay(ctx) != nil {
		return timedOut(ctx, fsm.CodeNoQuorum, "no response in time")
	}
	if !ok {
		i.sessions.mu.Lock()
		defer i.sessions.mu.Unlock()
		i.sessions.finish(i.sessions.of(id))
		return fsm.Errorf(fsm.CodeSessionExpired, "the session is not live")
	}
	if err := i.machine.Wait(ctx, changed); err != nil {
		return timedOut(ctx, fsm.CodeNoQuorum, "the replica is behind")
	}
	i.sessions.mu.Lock()
	defer i.sessions.mu.Unlock()
	i.extend(i.sessions.of(id), sent)
	return nil
}

// validFor is the time from sending a keep-alive until the session is ending.
func (t Timing) validFor() time.Duration { return t.TTL - t.Margin - t.StopBudget }

// extend counts a confirmed keep-alive that was sent at the given time. i.sessions.mu is held.
func (i *Instance) extend(t *localSession, sent time.Time) {
	if syncutil.IsClosed(t.ending) {
		return
	}
	t.unconfirmed = false
	if until := sent.Add(i.w.timing.validFor()); until.After(t.until) {
		t.until = until
		if t.timer != nil {
			t.timer.Stop()
		}
		t.timer = time.AfterFunc(time.Until(until), func() { i.ending(t) })
	}
	i.sessions.notify()
}

func (i *Instance) ending(t *localSession) {
	m := &i.sessions
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Now().Before(t.until) || syncutil.IsClosed(t.ending) {
		return // renewed at the last moment
	}
	close(t.ending)
	m.notify()
	t.timer = time.AfterFunc(i.w.timing.StopBudget, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		closeOnce(t.ended)
	})
}

// renewals opens one session after another, until the instance crashes or has left.
func (i *Instance) renewals() {
	defer i.stopTimers()
	for i.life.Err() == nil && !syncutil.IsClosed(i.drained) {
		if id, t := i.open(); t != nil {
			i.hold(id, t)
		}
	}
}

// hold renews a session until the replica no longer has it. Once the session is ending or
// the instance is leaving, hold closes it, but not while a run under it is outstanding.
func (i *Instance) hold(id string, t *localSession) {
	var renewing sync.WaitGroup
	defer renewing.Wait()
	ctx, cancel := context.WithCancel(i.life)
	defer cancel()
	renewing.Go(func() {
		for syncutil.Sleep(ctx, i.w.timing.Renew) == nil {
			ctx, cancel := context.WithTimeout(ctx, i.w.timing.Renew)
			_ = i.keepAlive(ctx, id)
			cancel()
		}
	})

	select {
	case <-t.ending:
	case <-i.drained:
	case <-ctx.Done():
	}
	for !syncutil.IsClosed(t.gone) && ctx.Err() == nil {
		var retry <-chan time.Time
		used, changed := i.runs.inUse(id)
		if !used {
			try, cancel := context.WithTimeout(ctx, i.w.timing.Renew)
			_, _ = i.Submit(try, &fsm.CloseSession{SessionId: id, Reason: fsm.CloseClosed})
			cancel()
			retry = time.After(sessionRetry)
		}
		select {
		case <-t.gone:
		case <-changed:
		case <-retry:
		case <-ctx.Done():
		}
	}
}

// sessionRetry is the time between attempts to open or close a session.
const sessionRetry = 200 * time.Millisecond

// open opens a session. t is nil if the instance crashed or left first, or if the session
// has already ended again.
func (i *Instance) open() (id string, t *localSession) {
	i.w.mu.Lock()
	i.w.sessions++
	id = fmt.Sprintf("%032x", i.w.sessions)
	i.w.mu.Unlock()
	sent := time.Now()
	for i.life.Err() == nil && !syncutil.IsClosed(i.drained) {
		ctx, cancel := context.WithTimeout(i.life, i.w.timing.TTL)
		res, err := i.Submit(ctx, &fsm.OpenSession{
			SessionId: id, TtlMs: i.w.timing.TTL.Milliseconds(), Name: i.name,
			NodeId: i.name, Boot: i.boot, Nonce: i.name, InstanceId: i.InstanceID(), RestartProved: i.proved,
			Marks: i.sessions.marks(i.InstanceID()),
		})
		cancel()
		if err == nil && fsm.ResultErr(res) == nil {
			return id, i.opened(id, sent)
		}
		_ = syncutil.Sleep(i.life, sessionRetry)
		if err == nil {
			sent = time.Now() // refused, so the leader has set no deadline
		}
	}
	return "", nil
}

// opened makes a session the current one, unless the replica no longer has it. sent is the
// time of the first attempt to open it.
func (i *Instance) opened(id string, sent time.Time) *localSession {
	m := &i.sessions
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, live := i.View().Session(id); !live {
		return nil
	}
	t := &localSession{ending: make(chan struct{}), ended: make(chan struct{}), gone: make(chan struct{})}
	m.byID[id], m.current = t, id
	if took := time.Since(sent); took > i.w.timing.Renew && took > i.w.timing.validFor()-i.w.timing.Renew {
		// Too little validity is left, so the session waits for its first keep-alive.
		i.extend(t, time.Now())
		t.unconfirmed = true
	} else {
		i.extend(t, sent)
	}
	return t
}

func (i *Instance) stopTimers() {
	i.sessions.mu.Lock()
	defer i.sessions.mu.Unlock()
	for _, t := range i.sessions.byID {
		if t.timer != nil {
			t.timer.Stop()
		}
	}
}
