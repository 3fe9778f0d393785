package coordtest

import (
	"cmp"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// Timing holds the durations of a World. Zero means the default in brackets.
type Timing struct {
	TTL          time.Duration // session TTL [10s]
	Renew        time.Duration // between keep-alives [2s]
	Margin       time.Duration // [1s]
	StopBudget   time.Duration // [1s]
	DrainTimeout time.Duration // [30s]
	KillTimeout  time.Duration // [5s]
	Latency      time.Duration // one-way delay of every message [none]
}

func (t Timing) withDefaults() Timing {
	return Timing{
		TTL: cmp.Or(t.TTL, 10*time.Second), Renew: cmp.Or(t.Renew, 2*time.Second),
		Margin: cmp.Or(t.Margin, time.Second), StopBudget: cmp.Or(t.StopBudget, time.Second),
		DrainTimeout: cmp.Or(t.DrainTimeout, 30*time.Second), KillTimeout: cmp.Or(t.KillTimeout, 5*time.Second),
		Latency: t.Latency,
	}
}

// entry is a log entry.
type entry struct {
	term uint64
	data []byte
}

// World is a fake cluster: a log, a leader and its instances.
type World struct {
	timing Timing

	mu           sync.Mutex // guards everything below; held while an entry is applied
	machine      *fsm.Machine
	log          []entry
	term         uint64
	quorum       chan struct{} // closed while there is a quorum
	closed       bool
	instances    []*Instance
	clients      []*Client
	deadlines    map[string]*time.Timer // session expiry timers, by session ID
	timers       map[*time.Timer]struct{}
	leaderTimers map[*time.Timer]time.Duration // pending leader timers and their full durations
	sessions     int
}

// New returns a cluster with a quorum and no instances. The caller must Close it.
func New(t Timing) *World {
	w := &World{
		timing: t.withDefaults(), machine: fsm.NewMachine(fsm.MachineOptions{}), term: 1, quorum: make(chan struct{}),
		deadlines: make(map[string]*time.Timer), timers: make(map[*time.Timer]struct{}),
		leaderTimers: make(map[*time.Timer]time.Duration),
	}
	close(w.quorum)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.commit(&fsm.InitCluster{ClusterId: "coordtest", Version: fsm.Version})
	return w
}

// Close stops all instances and timers.
func (w *World) Close() {
	w.mu.Lock()
	w.closed = true
	for t := range w.timers {
		t.Stop()
	}
	for t := range w.leaderTimers {
		t.Stop()
	}
	for _, t := range w.deadlines {
		t.Stop()
	}
	instances, clients := w.instances, w.clients
	w.mu.Unlock()
	for _, c := range clients {
		c.Stop()
	}
	for _, i := range instances {
		i.end()
		i.work.Wait()
	}
}

// View returns the leader's replica.
func (w *World) View() *fsm.View { return w.machine.View() }

// LoseQuorum suspends all commits, keep-alives and expiries.
func (w *World) LoseQuorum() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.hasQuorum() {
		w.quorum = make(chan struct{})
	}
}

// RestoreQuorum starts a new term. As a new leader does, it gives every session a full TTL and
// restarts its other timers.
func (w *World) RestoreQuorum() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.hasQuorum() {
		return
	}
	close(w.quorum)
	w.term++
	for id := range w.deadlines {
		w.setDeadline(id)
	}
	for t, d := range w.leaderTimers {
		t.Reset(d)
	}
}

func (w *World) hasQuorum() bool {
	return syncutil.IsClosed(w.quorum)
}

// Propose commits one command at the leader, as for an operator.
func (w *World) Propose(op fsm.Op) (*fsm.Result, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.hasQuorum() {
		return nil, fsm.ErrNoQuorum
	}
	return w.commit(op), nil
}

// Batch commits commands in one entry, so that no replica shows an intermediate state.
func (w *World) Batch(ops ...fsm.Op) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.commit(ops...)
}

// commit applies one entry to the leader and all reachable replicas, and returns its first
// result. w.mu is held.
func (w *World) commit(ops ...fsm.Op) *fsm.Result {
	var commands []*fsm.Command
	for _, op := range ops {
		if err := fsm.Check(op, fsm.Version); err != nil {
			return &fsm.Result{Code: uint32(fsm.CodeOf(err)), Message: err.Error()}
		}
		commands = append(commands, fsm.NewCommand(op))
	}
	data, err := fsm.EncodeBatch(&fsm.Batch{
		// Without a node ID the state knows no other node, so a free singleton is granted at once.
		Proposals: []*fsm.Proposal{{Commands: commands}},
	})
	if err != nil {
		panic(fmt.Sprintf("coordtest: a checked command cannot be encoded: %v", err))
	}
	data = fsm.AppendStamp(data, time.Now().UnixNano())
	w.log = append(w.log, entry{term: w.term, data: data})
	out := apply(w.machine, w.log, len(w.log))
	if out.Err != nil {
		panic(fmt.Sprintf("coordtest: the state halted: %v", out.Err))
	}
	w.updateTimers(out)
	for _, i := range w.instances {
		i.follow(len(w.log))
	}
	return out.Proposals[0].Results[0]
}

// apply applies log entry n, counted from 1, to m.
func apply(m *fsm.Machine, log []entry, n int) *fsm.Outcome {
	return m.Apply(&raft.Log{Index: uint64(n), Term: log[n-1].term, Type: raft.LogCommand, Data: log[n-1].data}).(*fsm.Outcome)
}

// updateTimers starts and stops the leader's timers after an entry. w.mu is held.
func (w *World) updateTimers(out *fsm.Outcome) {
	view := w.machine.View()
	for _, e := range out.Events {
		l, there := view.Lease(e.Key)
		switch {
		case e.Type == fsm.EventLeaseRevoked && there && l.State == fsm.Revoked:
			ttl := w.timing.TTL
			if s, ok := view.Session(l.SessionID); ok {
				ttl = s.TTL
			}
			w.startLeaderTimer(ttl, func(term uint64) fsm.Op { return &fsm.FreeRevoked{Key: l.Key, Token: l.Token, Term: term} })
		case e.Type == fsm.EventLeaseEnded && there && l.State == fsm.Barred && l.LockDelay > 0:
			w.startLeaderTimer(l.LockDelay, func(term uint64) fsm.Op { return &fsm.LiftBar{Key: l.Key, Token: l.Token, Term: term} })
		case e.Type == fsm.EventLeaseGranted && there && l.Token == e.Token && l.MinHold > 0:
			w.startHoldTimer(l)
		}
	}
	for _, id := range out.Marked {
		if s, ok := view.Instance(id); ok {
			w.expireMark(id, s.Drain, fsm.MarkUndrain, out.Revision)
			w.expireMark(id, s.Cordon, fsm.MarkUncordon, out.Revision)
		}
	}
	for _, m := range out.MarkedWorkloads {
		w.expireWorkloadMark(m)
	}
	if search := view.CrashSearch(); search.Waits() { // a world has no voters to wait for
		w.startLeaderTimer(0, func(term uint64) fsm.Op { return &fsm.ResumeSuspects{Term: term, Revision: search.Revision} })
	}
	for s := range view.Sessions() {
		if w.deadlines[s.ID] == nil {
			w.setDeadline(s.ID)
		}
	}
	for id, t := range w.deadlines {
		if _, live := view.Session(id); !live {
			t.Stop()
			delete(w.deadlines, id)
		}
	}
}

// expireMark starts the timer of a drain or cordon that was set at revision and has an
// expiry. w.mu is held.
func (w *World) expireMark(instanceID string, m *fsm.Mark, undo fsmMark, revision uint64) {
	if m == nil || m.ExpiresIn <= 0 || m.Revision != revision {
		return
	}
	w.startLeaderTimer(m.ExpiresIn, func(term uint64) fsm.Op {
		return &fsm.MarkInstance{InstanceId: instanceID, Mark: undo, MarkedRevision: revision, Term: term, Reason: "expired"}
	})
}

// setDeadline gives the session a full TTL from now. w.mu is held.
func (w *World) setDeadline(id string) {
	ttl := w.timing.TTL
	if s, ok := w.machine.View().Session(id); ok {
		ttl = s.TTL
	}
	if t := w.deadlines[id]; t != nil {
		t.Reset(ttl)
		return
	}
	w.deadlines[id] = time.AfterFunc(ttl, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if !w.closed && w.hasQuorum() { // otherwise the next leader sets a new deadline
			w.commit(&fsm.ExpireSession{SessionId: id, Term: w.term})
		}
	})
}

// startHoldTimer ends the minimum hold of a new grant on time, whichever leader serves then. w.mu
// is held.
func (w *World) startHoldTimer(l *fsm.Lease) {
	var t *time.Timer
	t = time.AfterFunc(l.MinHold, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.timers, t)
		if !w.closed {
			w.startLeaderTimer(0, func(term uint64) fsm.Op { return &fsm.RecordHold{Key: l.Key, Token: l.Token, Term: term} })
		}
	})
	w.timers[t] = struct{}{}
}

// startLeaderTimer commits the result of op once d has passed within one term. w.mu is held.
func (w *World) startLeaderTimer(d time.Duration, op func(term uint64) fsm.Op) {
	var t *time.Timer
	t = time.AfterFunc(d, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if !w.closed && w.hasQuorum() { // otherwise the next leader restarts the timer
			delete(w.leaderTimers, t)
			w.commit(op(w.term))
		}
	})
	w.leaderTimers[t] = d
}

// renew is the leader's side of a keep-alive. ok is false if the session is not live. The
// response counts once the replica has revision changed.
func (w *World) renew(id string) (changed uint64, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	changed, ok = w.machine.View().SessionChanged(id)
	if ok {
		w.setDeadline(id)
	}
	return changed, ok
}

// Join adds an instance and waits for its session, unless there is no quorum.
func (w *World) Join(name string) *Instance { return w.start(newInstance(w, name, 1, false)) }

func (w *World) start(i *Instance) *Instance {
	w.mu.Lock()
	w.instances = append(w.instances, i)
	i.catchUp(len(w.log))
	quorum := w.hasQuorum()
	w.mu.Unlock()
	i.work.Go(i.renewals)
	if quorum {
		_, _ = i.Session(i.life)
	}
	return i
}

// Drain drains an instance, as an operator would. Undrain reverses it.
func (w *World) Drain(instanceID string) error   { return w.mark(instanceID, fsm.MarkDrain) }
func (w *World) Undrain(instanceID string) error { return w.mark(instanceID, fsm.MarkUndrain) }

func (w *World) mark(instanceID string, m fsmMark) error {
	res, err := w.Propose(&fsm.MarkInstance{InstanceId: instanceID, Mark: m, By: "test"})
	if err == nil {
		err = fsm.ResultErr(res)
	}
	return err
}

// Revoke revokes the current lease on key.
func (w *World) Revoke(key string) error {
	l, ok := w.View().Lease(key)
	if !ok {
		return fsm.ErrNotFound
	}
	res, err := w.Propose(&fsm.Revoke{Key: key, Token: l.Token, By: "test", Reason: "test"})
	if err == nil {
		err = fsm.ResultErr(res)
	}
	return err
}
