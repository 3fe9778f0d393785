package coordtest

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// trusted is one session of an instance. Guarded by keeper.mu.
type trusted struct {
	until  time.Time // when it is ending
	ending chan struct{}
	ended  chan struct{}
	timer  *time.Timer   // closes ending, then ended
	gone   chan struct{} // closed when the replica no longer has the session
	doubt  bool          // not trusted until the next confirmation
}

// keeper is the holder's side of the sessions of an instance.
type keeper struct {
	mu      sync.Mutex
	byID    map[string]*trusted
	current string        // the newest session
	changed chan struct{} // closed and replaced at each change
	fault   func() Fault  // decides the fate of each keep-alive

	// The marks of the instance end with its session, so the next session sets them again.
	drain, cordon *fsm.Mark
}

func (k *keeper) init() {
	k.byID = make(map[string]*trusted)
	k.changed = make(chan struct{})
}

// change notes a change. k.mu is held.
func (k *keeper) change() {
	close(k.changed)
	k.changed = make(chan struct{})
}

// observe records the marks of the instance, and ends the current session if the replica
// no longer has it.
func (k *keeper) observe(v *fsm.View, instanceID string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if s, ok := v.Instance(instanceID); ok {
		k.drain, k.cordon = s.Drain, s.Cordon
	}
	if _, live := v.Session(k.current); !live && k.current != "" {
		t := k.byID[k.current]
		k.current = ""
		k.finish(t)
		close(t.gone)
	}
}

// finish ends a session at once, without a stop budget. k.mu is held.
func (k *keeper) finish(t *trusted) {
	if t.timer != nil {
		t.timer.Stop()
	}
	closeOnce(t.ending)
	closeOnce(t.ended)
	k.change()
}

// closeOnce closes c unless it is closed. The caller holds the lock that guards c.
func closeOnce(c chan struct{}) {
	if !isClosed(c) {
		close(c)
	}
}

// marks returns the commands that restore the marks of the instance.
func (k *keeper) marks(instanceID string) (ops []*fsm.MarkInstance) {
	k.mu.Lock()
	defer k.mu.Unlock()
	add := func(kind fsmMark, m *fsm.Mark) {
		if m != nil {
			ops = append(ops, &fsm.MarkInstance{InstanceId: instanceID, Mark: kind, By: m.By, Reason: m.Reason, ExpiresInMs: m.ExpiresIn.Milliseconds()})
		}
	}
	add(fsm.MarkDrain, k.drain)
	add(fsm.MarkCordon, k.cordon)
	return ops
}

// FaultKeepAlives decides the fate of each keep-alive; nil means none.
func (i *Instance) FaultKeepAlives(f func() Fault) {
	i.keeper.mu.Lock()
	i.keeper.fault = f
	i.keeper.mu.Unlock()
	i.mu.Lock()
	defer i.mu.Unlock()
	i.retry()
}

// Doubt makes the session untrusted until the next confirmed keep-alive, as the
// end of a sleep does.
func (i *Instance) Doubt() {
	k := &i.keeper
	k.mu.Lock()
	defer k.mu.Unlock()
	if t := k.byID[k.current]; t != nil {
		t.doubt = true
	}
}

// Session waits for an open session with trust.
func (i *Instance) Session(ctx context.Context) (string, error) {
	k := &i.keeper
	for {
		k.mu.Lock()
		id, changed := k.current, k.changed
		k.mu.Unlock()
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

// SessionEnding is closed at sent+T-M-S of the last confirmed keep-alive.
func (i *Instance) SessionEnding(id string) <-chan struct{} {
	i.keeper.mu.Lock()
	defer i.keeper.mu.Unlock()
	return i.keeper.of(id).ending
}

// SessionEnded is closed at sent+T-M of the last confirmed keep-alive.
func (i *Instance) SessionEnded(id string) <-chan struct{} {
	i.keeper.mu.Lock()
	defer i.keeper.mu.Unlock()
	return i.keeper.of(id).ended
}

// of returns the session, an ended one if it is not known. k.mu is held.
func (k *keeper) of(id string) *trusted {
	if t := k.byID[id]; t != nil {
		return t
	}
	t := &trusted{ending: make(chan struct{}), ended: make(chan struct{})}
	close(t.ending)
	close(t.ended)
	k.byID[id] = t
	return t
}

// Trusted is the time left until the session is ending.
func (i *Instance) Trusted(id string) time.Duration {
	i.keeper.mu.Lock()
	defer i.keeper.mu.Unlock()
	t := i.keeper.of(id)
	if t.doubt || isClosed(t.ending) {
		return 0
	}
	return time.Until(t.until)
}

// Confirm returns after a keep-alive sent after the call was confirmed.
func (i *Instance) Confirm(ctx context.Context, id string) error {
	ending := i.SessionEnding(id)
	var err error
	if !isClosed(ending) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		go func() {
			select {
			case <-ending:
				cancel()
			case <-ctx.Done():
			}
		}()
		err = i.keepAlive(ctx, id)
	}
	if isClosed(ending) {
		return fsm.Errorf(fsm.CodeSessionExpired, "the session has ended")
	}
	return err
}

// keepAlive sends one and counts its answer.
func (i *Instance) keepAlive(ctx context.Context, id string) error {
	sent := time.Now()
	i.keeper.mu.Lock()
	fault := i.keeper.fault
	i.keeper.mu.Unlock()
	fate := None
	if fault != nil {
		fate = fault()
	}
	switch fate {
	case Drop:
		return i.silence(ctx, fsm.CodeNoQuorum)
	case Refuse, Doubt:
		return fsm.Errorf(fsm.CodeNoQuorum, "refused by the test")
	}
	if err := i.reach(ctx); err != nil {
		return err
	}
	changed, ok := i.w.renew(id)
	switch fate {
	case LoseReply:
		return i.silence(ctx, fsm.CodeUncertain)
	case DoubtDone:
		return fsm.Errorf(fsm.CodeUncertain, "answered with rubbish, by the test")
	}
	if i.travel(ctx) != nil {
		return timedOut(ctx, fsm.CodeNoQuorum, "no answer in time")
	}
	if !ok {
		i.keeper.mu.Lock()
		defer i.keeper.mu.Unlock()
		i.keeper.finish(i.keeper.of(id))
		return fsm.Errorf(fsm.CodeSessionExpired, "the session is not live")
	}
	if err := i.machine.Wait(ctx, changed); err != nil {
		return timedOut(ctx, fsm.CodeNoQuorum, "the copy is late")
	}
	i.keeper.mu.Lock()
	defer i.keeper.mu.Unlock()
	i.extend(i.keeper.of(id), sent)
	return nil
}

// validFor is the time from sending a keep-alive until the session is ending.
func (t Timing) validFor() time.Duration { return t.TTL - t.Margin - t.StopBudget }

// extend counts a confirmed keep-alive that was sent at the given time. keeper.mu is held.
func (i *Instance) extend(t *trusted, sent time.Time) {
	if isClosed(t.ending) {
		return
	}
	t.doubt = false
	if until := sent.Add(i.w.timing.validFor()); until.After(t.until) {
		t.until = until
		if t.timer != nil {
			t.timer.Stop()
		}
		t.timer = time.AfterFunc(time.Until(until), func() { i.ending(t) })
	}
	i.keeper.change()
}

func (i *Instance) ending(t *trusted) {
	k := &i.keeper
	k.mu.Lock()
	defer k.mu.Unlock()
	if time.Now().Before(t.until) || isClosed(t.ending) {
		return // renewed at the last moment
	}
	close(t.ending)
	k.change()
	t.timer = time.AfterFunc(i.w.timing.StopBudget, func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		closeOnce(t.ended)
	})
}

// renewals opens one session after another, until the instance crashes or has left.
func (i *Instance) renewals() {
	defer i.stopTimers()
	for i.life.Err() == nil && !isClosed(i.drained) {
		if id, t := i.open(); t != nil {
			i.hold(id, t)
		}
	}
}

// hold renews a session until the replica no longer has it. Once the session is ending or
// the instance is leaving, hold closes it, but not while a run under it is outstanding.
func (i *Instance) hold(id string, t *trusted) {
	var renewing sync.WaitGroup
	defer renewing.Wait()
	ctx, cancel := context.WithCancel(i.life)
	defer cancel()
	renewing.Go(func() {
		for sleep(ctx, i.w.timing.Renew) == nil {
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
	for !isClosed(t.gone) && ctx.Err() == nil {
		var retry <-chan time.Time
		used, changed := i.slots.inUse(id)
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
func (i *Instance) open() (id string, t *trusted) {
	i.w.mu.Lock()
	i.w.sessions++
	id = fmt.Sprintf("%032x", i.w.sessions)
	i.w.mu.Unlock()
	sent := time.Now()
	for i.life.Err() == nil && !isClosed(i.drained) {
		ctx, cancel := context.WithTimeout(i.life, i.w.timing.TTL)
		res, err := i.Submit(ctx, &fsm.OpenSession{
			SessionId: id, TtlMs: i.w.timing.TTL.Milliseconds(), Name: i.name,
			NodeId: i.name, Boot: i.boot, Nonce: i.name, InstanceId: i.InstanceID(), RestartProved: i.proved,
			Marks: i.keeper.marks(i.InstanceID()),
		})
		cancel()
		if err == nil && fsm.ResultErr(res) == nil {
			return id, i.opened(id, sent)
		}
		_ = sleep(i.life, sessionRetry)
		if err == nil {
			sent = time.Now() // refused, so the leader has set no deadline
		}
	}
	return "", nil
}

// opened makes a session the current one, unless the replica no longer has it. sent is the
// time of the first attempt to open it.
func (i *Instance) opened(id string, sent time.Time) *trusted {
	k := &i.keeper
	k.mu.Lock()
	defer k.mu.Unlock()
	if _, live := i.View().Session(id); !live {
		return nil
	}
	t := &trusted{ending: make(chan struct{}), ended: make(chan struct{}), gone: make(chan struct{})}
	k.byID[id], k.current = t, id
	if took := time.Since(sent); took > i.w.timing.Renew && took > i.w.timing.validFor()-i.w.timing.Renew {
		// Too little validity is left, so the session waits for its first keep-alive.
		i.extend(t, time.Now())
		t.doubt = true
	} else {
		i.extend(t, sent)
	}
	return t
}

func (i *Instance) stopTimers() {
	i.keeper.mu.Lock()
	defer i.keeper.mu.Unlock()
	for _, t := range i.keeper.byID {
		if t.timer != nil {
			t.timer.Stop()
		}
	}
}
