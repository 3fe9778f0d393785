package coordtest

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/lease"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/testing/fakecluster"
)

// Instance is the node of one process. It implements coord.Cluster.
type Instance struct {
	unsimulated

	// Hooks delay or mislead the instance's lease.Holder. Set them before its work starts.
	Hooks failpoint.Hooks

	w            *World
	node         *fakecluster.Node
	name         string
	boot         uint64
	life         context.Context // canceled by Crash
	end          context.CancelFunc
	beginClosing context.CancelFunc
	leaving      sync.WaitGroup // the goroutines of Leave

	mu             sync.Mutex
	linked         chan struct{} // closed while the link is up
	fault          func(Op) Fault
	keepAliveFault func() Fault
	changed        chan struct{} // closed and replaced when the faults change
	calls          map[string]int
}

var _ coord.Cluster = (*Instance)(nil)

func newInstance(w *World, name string, boot uint64, proved bool) *Instance {
	i := &Instance{w: w, name: name, boot: boot, linked: make(chan struct{}), changed: make(chan struct{}), calls: map[string]int{}}
	close(i.linked)
	i.life, i.end = context.WithCancel(context.Background())
	i.node = w.addNode(faultyLink{i}, func(cfg *protocol.Config) {
		cfg.Self = protocol.Self{NodeID: name, Boot: boot, Nonce: name, InstanceID: i.InstanceID()}
		cfg.Closing, i.beginClosing = context.WithCancel(context.Background())
		cfg.RestartProved = func(context.Context) bool { return proved }
		cfg.Peers, cfg.Hooks = faultyLink{i}, &i.Hooks
	})
	i.Holder().Observe(crashObserver{i.life})
	return i
}

// ID implements coord.Cluster.
func (i *Instance) ID() string { return i.name }

// InstanceID implements coord.Cluster.
func (i *Instance) InstanceID() string { return fmt.Sprintf("%s:%d:coordtest", i.name, i.boot) }

// Holder implements coord.Cluster.
func (i *Instance) Holder() *lease.Holder { return i.node.Service.Holder }

// View returns the instance's replica.
func (i *Instance) View() *fsm.View { return i.node.Machine.View() }

// Watch implements coord.Cluster.
func (i *Instance) Watch(topics ...string) (wake <-chan struct{}, stop func()) {
	return i.node.Machine.Watch(topics...)
}

// Barrier waits until the replica has everything that the leader has now.
func (i *Instance) Barrier(ctx context.Context) error {
	if err := i.reachLeader(ctx); err != nil {
		return err
	}
	if i.node.Machine.Wait(ctx, i.w.View().Revision()) != nil {
		return timedOut(ctx, fsm.CodeNoQuorum, "the replica is behind")
	}
	return nil
}

// Session waits for a valid session and returns its ID, as a node does.
func (i *Instance) Session(ctx context.Context) (id string, err error) {
	s, err := i.Holder().Session(ctx)
	if err != nil {
		return "", err
	}
	return s.ID(), nil
}

// Runs lists the outstanding runs.
func (i *Instance) Runs() []lease.RunStatus { return i.Holder().Runs.List() }

// Claims returns the number of local holders that wait for or hold a key.
func (i *Instance) Claims() int { return i.Holder().Runs.Claims() }

// Cut partitions the instance from the leader in both directions, until Heal.
func (i *Instance) Cut() {
	i.mu.Lock()
	defer i.mu.Unlock()
	if syncutil.IsClosed(i.linked) {
		i.linked = make(chan struct{})
	}
	i.w.cluster.Isolate(i.node)
}

// Heal restores the link and lets the replica catch up.
func (i *Instance) Heal() {
	i.w.cluster.Heal(i.node)
	i.node.Follow(i.w.leader)
	i.mu.Lock()
	defer i.mu.Unlock()
	if !syncutil.IsClosed(i.linked) {
		close(i.linked)
	}
}

// Lag makes the instance's replica apply entries d after the leader.
func (i *Instance) Lag(d time.Duration) { i.node.LagBy(d) }

// Suspend simulates a short suspend of the host. The session is not valid until the next keep-alive,
// which the instance sends at once.
func (i *Instance) Suspend() { i.node.Clock.Suspend(50 * time.Millisecond) }

// Freeze holds back the timers of the instance's lease.Holder until thaw is called, as a lack of CPU does.
func (i *Instance) Freeze() (thaw func()) {
	i.node.Clock.Freeze()
	return i.node.Clock.Thaw
}

// Crash stops the instance as kill -9 would: it no longer renews its session or reaches the
// leader. Its work is canceled, but never stopped by force.
func (i *Instance) Crash() {
	i.Cut()
	i.end()
	i.node.Halt()
}

// Leave starts a graceful shutdown, and marks the instance as draining. Once no run is outstanding, the
// instance closes its session and opens no other.
func (i *Instance) Leave() {
	holder := i.Holder()
	if syncutil.IsClosed(holder.Closing()) {
		return
	}
	i.beginClosing()
	if !syncutil.IsClosed(i.awaitLink()) || errors.Is(i.w.Drain(i.InstanceID()), fsm.ErrNoQuorum) {
		i.leaving.Go(func() {
			if i.reachLeader(i.life) == nil {
				_ = i.w.Drain(i.InstanceID())
			}
		})
	}
	i.leaving.Go(func() {
		for closed := false; !closed; closed, _ = holder.Locks.CloseIfIdle() {
			select {
			case <-holder.Runs.Idle():
			case <-i.life.Done():
				return
			}
		}
		_ = i.node.Service.CloseSession(i.life)
	})
}

// crashObserver keeps the work of a crashed instance from exiting the test's process.
type crashObserver struct{ life context.Context }

func (crashObserver) Began(*lease.Run)                   {}
func (crashObserver) Started(*lease.Run)                 {}
func (crashObserver) Finished(*lease.Run)                {}
func (crashObserver) Stuck(*lease.Run, lease.RunStatus)  {}
func (o crashObserver) SessionEnded(*lease.Session) bool { return o.life.Err() == nil }
