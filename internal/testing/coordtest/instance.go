package coordtest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

type fsmMark = fsmpb.Mark

// Fault is a fault injected into one command or keep-alive.
type Fault uint8

// Values of Fault.
const (
	None      Fault = iota
	Drop            // lost; sent again when the faults change, or fsm.ErrNoQuorum when ctx is done
	LoseReply       // applied; the response arrives when the faults change, or fsm.ErrUncertain when ctx is done
	Refuse          // not applied; fsm.ErrNoQuorum at once
	Doubt           // not applied; fsm.ErrUncertain at once
	DoubtDone       // applied; fsm.ErrUncertain at once
)

// Run is an outstanding run.
type Run struct {
	ID       uint64
	Key      string
	Token    uint64
	Working  bool // between Started and Finished
	Stopping bool
	Stuck    bool
	Stack    string
}

// Instance is the fake node of one process. It implements coord.Cluster.
type Instance struct {
	unsimulated

	w       *World
	name    string
	boot    uint64
	proved  bool // this start proves that the previous one is dead
	machine *fsm.Machine
	life    context.Context // canceled by Crash or World.Close
	end     context.CancelFunc
	closing chan struct{}
	drained chan struct{} // closed after Leave, once no run is outstanding
	work    sync.WaitGroup

	mu       sync.Mutex
	applied  int // number of applied log entries
	lag      time.Duration
	linked   chan struct{} // closed while the link is up
	fault    func(Op) Fault
	changed  chan struct{} // closed and replaced when the faults change
	calls    map[string]int
	sessions sessionManager
	runs     runRegistry
}

// Op is one command.
type Op = fsm.Op

var _ coord.Cluster = (*Instance)(nil)

func newInstance(w *World, name string, boot uint64, proved bool) *Instance {
	i := &Instance{w: w, name: name, boot: boot, proved: proved, closing: make(chan struct{}), drained: make(chan struct{}), linked: make(chan struct{}), changed: make(chan struct{}), calls: make(map[string]int)}
	i.machine = fsm.NewMachine(fsm.MachineOptions{OnApplied: i.onApplied})
	i.life, i.end = context.WithCancel(context.Background())
	close(i.linked)
	i.sessions.init()
	i.runs.init()
	return i
}

// Cut partitions the instance from the leader in both directions, until Heal.
func (i *Instance) Cut() {
	i.mu.Lock()
	defer i.mu.Unlock()
	if syncutil.IsClosed(i.linked) {
		i.linked = make(chan struct{})
	}
}

// Heal restores the link and lets the replica catch up.
func (i *Instance) Heal() {
	i.mu.Lock()
	if !syncutil.IsClosed(i.linked) {
		close(i.linked)
	}
	i.mu.Unlock()
	i.w.mu.Lock()
	defer i.w.mu.Unlock()
	i.follow(len(i.w.log))
}

// Lag makes the instance's replica apply entries d after the leader.
func (i *Instance) Lag(d time.Duration) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.lag = d
}

// Fault sets the function that chooses a fault for each command. Nil means no faults.
func (i *Instance) Fault(f func(op Op) Fault) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.fault = f
	i.retry()
}

// retry wakes the calls that wait for the faults to change. i.mu is held.
func (i *Instance) retry() {
	close(i.changed)
	i.changed = make(chan struct{})
}

// Crash stops the instance as kill -9 would: it no longer renews its session or reaches the
// leader.
func (i *Instance) Crash() {
	i.Cut()
	i.end()
}

// Leave starts a graceful shutdown. It closes the Closing channel and marks the instance as
// draining. Once no run is outstanding, the instance closes its session and opens no other.
func (i *Instance) Leave() {
	i.mu.Lock()
	first := !syncutil.IsClosed(i.closing)
	if first {
		close(i.closing)
	}
	linked := syncutil.IsClosed(i.linked)
	i.mu.Unlock()
	if !first {
		return
	}
	if !linked || errors.Is(i.w.Drain(i.InstanceID()), fsm.ErrNoQuorum) {
		i.work.Go(func() {
			if i.reachLeader(i.life) == nil {
				_ = i.w.Drain(i.InstanceID())
			}
		})
	}
	i.work.Go(func() {
		i.runs.closeWhenIdle(i.life)
		close(i.drained)
	})
}

// Calls returns how many commands of a kind were submitted, such as "Acquire" or "Release".
func (i *Instance) Calls(kind string) int {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.calls[kind]
}

// InstanceID implements coord.Cluster.
func (i *Instance) InstanceID() string { return fmt.Sprintf("%s:%d:coordtest", i.name, i.boot) }

// View returns the instance's replica.
func (i *Instance) View() *fsm.View { return i.machine.View() }

// Watch implements coord.Cluster.
func (i *Instance) Watch(topics ...string) (wake <-chan struct{}, stop func()) {
	return i.machine.Watch(topics...)
}

// Submit implements coord.Cluster.
func (i *Instance) Submit(ctx context.Context, op fsm.Op) (*fsm.Result, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(i.life, cancel)()
	i.mu.Lock()
	i.calls[Kind(op)]++
	i.mu.Unlock()
	if err := fsm.Check(op, fsm.Version); err != nil {
		return nil, err
	}
	if ctx.Err() != nil {
		return nil, timedOut(ctx, fsm.CodeNoQuorum, "the command was not sent")
	}
	outcome, changed := i.faultFor(op)
	for outcome == Drop {
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, timedOut(ctx, fsm.CodeNoQuorum, "no response in time")
		}
		outcome, changed = i.faultFor(op)
	}
	switch outcome {
	case Refuse:
		return nil, fsm.Errorf(fsm.CodeNoQuorum, "injected fault: refused")
	case Doubt:
		return nil, fsm.Errorf(fsm.CodeUncertain, "injected fault: not applied")
	}
	if err := i.reachLeader(ctx); err != nil {
		return nil, err
	}
	i.w.mu.Lock()
	res := i.w.commit(op)
	i.w.mu.Unlock()
	if outcome == LoseReply {
		select {
		case <-changed: // the retry gets the cached result
		case <-ctx.Done():
			return nil, timedOut(ctx, fsm.CodeUncertain, "no response in time")
		}
	}
	if outcome == DoubtDone {
		return nil, fsm.Errorf(fsm.CodeUncertain, "injected fault: applied")
	}
	if err := i.delay(ctx); err != nil {
		return nil, timedOut(ctx, fsm.CodeUncertain, "no response in time")
	}
	if err := i.machine.Wait(ctx, res.Revision); err != nil {
		return nil, timedOut(ctx, fsm.CodeUncertain, "the replica is behind")
	}
	return res, nil
}

// Kind returns the name of the command's type.
func Kind(op fsm.Op) string {
	switch op.(type) {
	case *fsm.Acquire:
		return "Acquire"
	case *fsm.Release:
		return "Release"
	case *fsm.CancelWait:
		return "CancelWait"
	}
	return strings.TrimPrefix(fmt.Sprintf("%T", op), "*fsmpb.")
}

func (i *Instance) faultFor(op Op) (outcome Fault, changed <-chan struct{}) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.fault != nil {
		outcome = i.fault(op)
	}
	return outcome, i.changed
}

// awaitFaultChange waits until the faults change, ctx is done or the instance crashes. It
// always returns an error.
func (i *Instance) awaitFaultChange(ctx context.Context, changed <-chan struct{}, code fsm.Code) error {
	select {
	case <-changed:
	case <-ctx.Done():
	case <-i.life.Done():
	}
	return timedOut(ctx, code, "no response in time")
}

// reachLeader waits until the leader is reachable and has a quorum.
func (i *Instance) reachLeader(ctx context.Context) error {
	for {
		i.mu.Lock()
		linked := i.linked
		i.mu.Unlock()
		i.w.mu.Lock()
		quorum := i.w.quorum
		i.w.mu.Unlock()
		if syncutil.IsClosed(linked) && syncutil.IsClosed(quorum) {
			if i.delay(ctx) != nil {
				return timedOut(ctx, fsm.CodeNoQuorum, "not sent in time")
			}
			i.mu.Lock()
			still := syncutil.IsClosed(i.linked)
			i.mu.Unlock()
			if still {
				return nil
			}
			continue
		}
		for _, c := range []<-chan struct{}{linked, quorum} {
			select {
			case <-c:
			case <-ctx.Done():
				return timedOut(ctx, fsm.CodeNoQuorum, "no leader was reached in time")
			case <-i.life.Done():
				return fsm.Errorf(fsm.CodeNoQuorum, "the process is dead")
			}
		}
	}
}

// delay waits for the one-way latency.
func (i *Instance) delay(ctx context.Context) error {
	if i.w.timing.Latency <= 0 {
		return nil
	}
	return syncutil.Sleep(ctx, i.w.timing.Latency)
}

// Barrier waits until the replica has everything that the leader has now.
func (i *Instance) Barrier(ctx context.Context) error {
	if i.reachLeader(ctx) != nil {
		return timedOut(ctx, fsm.CodeNoQuorum, "no leader was reached in time")
	}
	if i.machine.Wait(ctx, i.w.View().Revision()) != nil {
		return timedOut(ctx, fsm.CodeNoQuorum, "the replica is behind")
	}
	return nil
}

// Draining reports whether the instance is marked draining or is leaving.
func (i *Instance) Draining() bool {
	if syncutil.IsClosed(i.closing) {
		return true
	}
	s, ok := i.View().Instance(i.InstanceID())
	return ok && s.Draining()
}

// Closing returns a channel that Leave closes.
func (i *Instance) Closing() <-chan struct{} { return i.closing }

// DrainTimeout, KillTimeout and RenewInterval return the World's timings.
func (i *Instance) DrainTimeout() time.Duration  { return i.w.timing.DrainTimeout }
func (i *Instance) KillTimeout() time.Duration   { return i.w.timing.KillTimeout }
func (i *Instance) RenewInterval() time.Duration { return i.w.timing.Renew }

// StopBudget returns Timing.StopBudget, which is how long a stalled run has to return.
func (i *Instance) StopBudget() time.Duration { return i.w.timing.StopBudget }

// follow lets the replica apply the log up to entry n, now or after its lag, unless the link
// is down. World.mu is held.
func (i *Instance) follow(n int) {
	i.mu.Lock()
	lag, linked := i.lag, syncutil.IsClosed(i.linked)
	i.mu.Unlock()
	switch {
	case !linked || i.life.Err() != nil:
	case lag <= 0:
		i.catchUp(n)
	default:
		var t *time.Timer
		t = time.AfterFunc(lag, func() {
			i.w.mu.Lock()
			defer i.w.mu.Unlock()
			delete(i.w.timers, t)
			if !i.w.closed {
				i.catchUp(n)
			}
		})
		i.w.timers[t] = struct{}{}
	}
}

// catchUp applies up to entry n. World.mu is held.
func (i *Instance) catchUp(n int) {
	for i.applied < n {
		i.applied++
		apply(i.machine, i.w.log, i.applied)
	}
}

// timedOut returns an error with the given code. Like a node's, it also matches the cause of
// ctx if ctx is done.
func timedOut(ctx context.Context, code fsm.Code, message string) error {
	err := fsm.Errorf(code, "%s", message)
	if ctx.Err() == nil {
		return err
	}
	return fmt.Errorf("%w: %w", err, context.Cause(ctx))
}
