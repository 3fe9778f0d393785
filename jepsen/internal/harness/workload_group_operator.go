package harness

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// Steering is an operator's interface to a group.
type Steering interface {
	// Members returns the instances in join order. Node is "" for an external member.
	Members() []GroupInstance
	// Mark applies drain, undrain, cordon or uncordon to an instance.
	Mark(ctx context.Context, mark, instance string) error
	// Steer applies move, pin, unpin, pause, resume or revoke to a workload.
	Steer(ctx context.Context, verb, workload, to string) error
}

// GroupInstance is an instance that has joined a group.
type GroupInstance struct {
	ID, Node           string
	Draining, Cordoned bool
}

// GroupOperator simulates an operator who, at random, temporarily drains or cordons instances,
// and moves, pins, pauses and revokes workloads.
type GroupOperator struct {
	R         *Recorder
	Rng       *rand.Rand // owned by Run
	Group     string
	Workloads []string
	S         Steering

	mu        sync.Mutex
	notUndone []func() // guarded by mu; each closes the window of an action left for Relieve
}

// Run acts until ctx is done. It may leave marks, pins and pauses, which Relieve removes.
func (o *GroupOperator) Run(ctx context.Context) {
	var marks sync.WaitGroup
	defer marks.Wait()
	marking := make(chan struct{}, 1) // one at a time
	pausing := make(chan struct{}, 1) // likewise
	for sleep(ctx, draw(o.Rng, 500*time.Millisecond, 5*time.Second)) {
		all := o.S.Members()
		if len(all) == 0 {
			continue
		}
		who, workload := all[o.Rng.IntN(len(all))], o.Workloads[o.Rng.IntN(len(o.Workloads))]
		lasts, what := draw(o.Rng, time.Second, 10*time.Second), o.Rng.IntN(10)
		once := func(busy chan struct{}, f func()) {
			select {
			case busy <- struct{}{}:
				marks.Go(func() { defer func() { <-busy }(); f() })
			default:
			}
		}
		switch {
		case what < 4:
			once(marking, func() { o.mark(ctx, who, []string{faultDrain, faultCordon}[what%2], lasts) })
		case what < 6:
			o.steer(ctx, "move", workload, who.ID)
		case what < 7:
			o.steer(ctx, "pin", workload, who.ID)
		case what < 8:
			o.steer(ctx, "unpin", workload, "")
		case what < 9:
			o.steer(ctx, "revoke", workload, "")
		default:
			once(pausing, func() { o.pause(ctx, workload, lasts) })
		}
	}
}

// mark drains or cordons an instance for a while. It records a window, because the takeover
// checks must know that the node accepts no new work.
func (o *GroupOperator) mark(ctx context.Context, who GroupInstance, mark string, lasts time.Duration) {
	var hits []string
	if who.Node != "" {
		hits = []string{who.Node}
	}
	healed := o.R.Fault(mark, hits, mark+" "+who.ID)
	o.note(mark+" "+who.ID, o.withTimeout(ctx, func(ctx context.Context) error { return o.S.Mark(ctx, mark, who.ID) }))
	sleep(ctx, lasts)
	o.undo(ctx, "un"+mark+" "+who.ID, healed, func(ctx context.Context) error {
		if o.replaced(who) {
			return nil // the mark disappeared with its process
		}
		return o.S.Mark(ctx, "un"+mark, who.ID)
	})
}

// replaced reports whether the instance has left the group and its node has joined with a new
// one.
func (o *GroupOperator) replaced(who GroupInstance) (replaced bool) {
	for _, i := range o.S.Members() {
		if i.ID == who.ID {
			return false
		}
		replaced = replaced || who.Node != "" && i.Node == who.Node
	}
	return replaced
}

// pause pauses a workload for a while.
func (o *GroupOperator) pause(ctx context.Context, workload string, lasts time.Duration) {
	over := o.R.Kept(faultKept, o.Group+"/"+workload, "pause of "+workload)
	o.steer(ctx, "pause", workload, "")
	sleep(ctx, lasts)
	o.undo(ctx, "resume "+workload, over, func(ctx context.Context) error { return o.S.Steer(ctx, "resume", workload, "") })
}

// undo removes a mark or a pause and then calls over. If that fails, because there is no
// quorum or the instance is between sessions, the window stays open until Relieve.
func (o *GroupOperator) undo(ctx context.Context, what string, over func(), call func(context.Context) error) {
	if o.retry(context.WithoutCancel(ctx), what, call) {
		over()
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.notUndone = append(o.notUndone, over)
}

func (o *GroupOperator) steer(ctx context.Context, verb, workload, to string) {
	o.note(verb+" "+workload+" "+to, o.withTimeout(ctx, func(ctx context.Context) error { return o.S.Steer(ctx, verb, workload, to) }))
}

func (o *GroupOperator) withTimeout(ctx context.Context, call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 3*time.Second)
	defer cancel()
	return call(ctx)
}

func (o *GroupOperator) note(what string, err error) {
	if err != nil {
		what += ": " + err.Error()
	}
	o.R.Notef("", "operator: %s", what)
}

// Relieve removes all marks, pins and pauses, and triggers a new plan, since manual moves may
// have left the group unbalanced. The cluster must be healthy.
func (o *GroupOperator) Relieve(ctx context.Context) {
	for _, i := range o.S.Members() {
		if i.Draining {
			o.retry(ctx, "undrain "+i.ID, func(ctx context.Context) error { return o.S.Mark(ctx, "undrain", i.ID) })
		}
		if i.Cordoned {
			o.retry(ctx, "uncordon "+i.ID, func(ctx context.Context) error { return o.S.Mark(ctx, "uncordon", i.ID) })
		}
	}
	for _, w := range o.Workloads {
		for _, verb := range []string{"unpin", "resume"} {
			o.retry(ctx, verb+" "+w, func(ctx context.Context) error { return o.S.Steer(ctx, verb, w, "") })
		}
	}
	o.mu.Lock()
	for _, over := range o.notUndone {
		over()
	}
	o.notUndone = nil
	o.mu.Unlock()
	if all := o.S.Members(); len(all) > 0 { // pinning and unpinning changes the planner's input
		i := all[slices.IndexFunc(all, func(i GroupInstance) bool { return i.Node != "" })]
		o.retry(ctx, "pin", func(ctx context.Context) error { return o.S.Steer(ctx, "pin", o.Workloads[0], i.ID) })
		o.retry(ctx, "unpin", func(ctx context.Context) error { return o.S.Steer(ctx, "unpin", o.Workloads[0], "") })
	}
}

func (o *GroupOperator) retry(ctx context.Context, what string, call func(context.Context) error) (done bool) {
	for range 10 {
		err := o.withTimeout(ctx, call)
		if err == nil {
			return true
		}
		o.note(what, err)
		sleep(ctx, 200*time.Millisecond)
	}
	return false
}
