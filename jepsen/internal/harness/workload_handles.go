package harness

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

// Handles acquires leases on one node with coord.Acquire, as an embedding program would. It
// repeatedly waits for a key, works until it is done or the lease is lost, and releases it. It
// returns when ctx is done or dead is closed.
func (w *Work) Handles(ctx context.Context, c coord.Cluster, proc, node string, keys []string, dead <-chan struct{}, exit func()) {
	w.mu.Lock()
	rng := rand.New(rand.NewPCG(w.rng.Uint64(), w.rng.Uint64()))
	w.mu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		select {
		case <-dead:
			cancel()
		case <-ctx.Done():
		}
	}()
	for ctx.Err() == nil {
		if !sleep(ctx, draw(rng, 50*time.Millisecond, 2*time.Second)) {
			return
		}
		how := coord.WaitAtMost(draw(rng, 100*time.Millisecond, 5*time.Second))
		if rng.IntN(3) == 0 {
			how = coord.Try()
		}
		key := keys[rng.IntN(len(keys))]
		l, err := coord.Acquire(ctx, c, key, how, coord.WithStuck(coord.StuckConfig{Exit: func(int) { exit() }}))
		if err != nil {
			continue
		}
		run := w.R.Start(Run{Proc: proc, Node: node, Key: key, Token: l.Token()}, l.Valid)
		t := time.NewTimer(draw(rng, 0, 3*time.Second))
		select {
		case <-t.C:
		case <-l.Context().Done():
			if !errors.Is(context.Cause(l.Context()), coord.ErrLost) {
				break
			}
			sleep(ctx, draw(rng, 0, w.Budget*9/10)) // stop slowly, but within the budget
		case <-ctx.Done():
		}
		t.Stop()
		run.Stop()
		// Release even if ctx is done. The node retries a release whose response is lost.
		rctx, done := context.WithTimeout(context.WithoutCancel(ctx), 3*time.Second)
		_ = l.Release(rctx)
		done()
	}
}

// Operator simulates an operator who, at random, revokes and transfers leases, and temporarily
// drains or cordons instances.
type Operator struct {
	R    *Recorder
	Rng  *rand.Rand
	Keys []string
	// Nodes lists the nodes that may be drained. Submit and View use any node that responds.
	Nodes  []string
	Submit func(ctx context.Context, op fsm.Op) error
	View   func() *fsm.View
	// InstanceOf returns the ID of a node's current instance.
	InstanceOf func(node string) string
}

// Run acts until ctx is done. It leaves no instance drained or cordoned.
func (o *Operator) Run(ctx context.Context) {
	for sleep(ctx, draw(o.Rng, 4*time.Second, 15*time.Second)) {
		node := o.Nodes[o.Rng.IntN(len(o.Nodes))]
		key := o.Keys[o.Rng.IntN(len(o.Keys))]
		lasts := draw(o.Rng, time.Second, 8*time.Second)
		switch o.Rng.IntN(4) {
		case 0:
			if v := o.View(); v != nil {
				if l, ok := v.Lease(key); ok && l.State == fsm.Held {
					o.note(node, "revoke "+key, o.submit(ctx, &fsm.Revoke{Key: key, Token: l.Token, By: "operator", Reason: "fault injection"}))
				}
			}
		case 1:
			if v := o.View(); v != nil {
				if l, ok := v.Lease(key); ok && l.State == fsm.Held {
					o.note(node, "transfer "+key, o.submit(ctx, &fsm.Transfer{Key: key, Token: l.Token, ToInstance: o.InstanceOf(node), By: "operator"}))
				}
			}
		case 2:
			o.mark(ctx, node, lasts, fsm.MarkDrain, fsm.MarkUndrain, "drain")
		case 3:
			o.mark(ctx, node, lasts, fsm.MarkCordon, fsm.MarkUncordon, "cordon")
		}
	}
}

func (o *Operator) submit(ctx context.Context, op fsm.Op) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 3*time.Second)
	defer cancel()
	return o.Submit(ctx, op)
}

func (o *Operator) note(node, what string, err error) {
	if err != nil {
		what += ": " + err.Error()
	}
	o.R.Notef(node, "operator: %s", what)
}

// mark drains or cordons a node for a while. It records a window, because the takeover checks
// must know that the node accepts no new work.
func (o *Operator) mark(ctx context.Context, node string, lasts time.Duration, set, clear fsmpb.Mark, what string) {
	id := o.InstanceOf(node)
	if id == "" {
		return
	}
	healed := o.R.Fault(what, []string{node}, what+" "+node)
	defer healed()
	o.note(node, what, o.submit(ctx, &fsm.MarkInstance{InstanceId: id, Mark: set, By: "operator", Reason: "fault injection"}))
	sleep(ctx, lasts)
	// Between two sessions the instance is not found, and it returns with its mark, so retry.
	for try := 0; try < 20 || ctx.Err() == nil; try++ {
		err := o.submit(ctx, &fsm.MarkInstance{InstanceId: id, Mark: clear, By: "operator"})
		o.note(node, "un"+what, err)
		if err == nil || o.InstanceOf(node) != id || !sleep(context.WithoutCancel(ctx), 200*time.Millisecond) {
			return
		}
	}
}
