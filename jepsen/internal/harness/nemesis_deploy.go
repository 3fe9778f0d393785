package harness

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"
)

// verbDeploy is the creation and deletion of replicas.
const verbDeploy Verb = "deploy"

// SpareHosts is how many hosts a deployment has beyond its initial size.
const SpareHosts = 4

var errNoOrchestrator = errors.New("this cluster has fixed members")

// deployFault is a fault that queues an operation of the orchestrator. Step.Amount
// is drawn from amounts.
func deployFault(name string, weight int, amounts []int, do func(o *orchestrator, ctx context.Context, s Step)) Fault {
	return Fault{
		Name: name, Needs: []Verb{verbDeploy}, Weight: weight, Late: true,
		Draw: func(rng *rand.Rand, s *Step) {
			if len(amounts) > 0 {
				s.Amount = float64(amounts[rng.IntN(len(amounts))])
			}
		},
		Inject: func(_ context.Context, n *Nemesis, s Step) error {
			if n.orchestrator == nil {
				return errNoOrchestrator
			}
			n.orchestrator.submit(s, func(ctx context.Context) { do(n.orchestrator, ctx, s) })
			return nil
		},
	}
}

// ReplaceFaults give replicas a new ID, address and disk. Step.Amount is the surge.
func ReplaceFaults() []Fault {
	surges := []int{0, 1, 3}
	return []Fault{
		deployFault("deploy", 10, surges, func(o *orchestrator, ctx context.Context, s Step) {
			o.replace(ctx, o.current(), int(s.Amount), o.graceful(len(o.current())))
		}),
		deployFault("deploy-kill", 6, surges, func(o *orchestrator, ctx context.Context, s Step) {
			o.replace(ctx, o.current(), int(s.Amount), byKill)
		}),
		deployFault("leave", 2, nil, func(o *orchestrator, ctx context.Context, s Step) {
			o.replace(ctx, o.on(s.Node), 0, byLeave)
		}),
		deployFault("remove", 2, nil, (*orchestrator).killAndRemove),
	}
}

// ScaleFaults change the number of replicas to Step.Amount, at once or one by one.
func ScaleFaults() []Fault {
	sizes := []int{1, 1, 1, 2, 2, 3, 3, 4, 5, 7}
	return []Fault{
		deployFault("scale", 8, sizes, func(o *orchestrator, ctx context.Context, s Step) { o.scale(ctx, int(s.Amount), len(o.p.Nodes())) }),
		deployFault("scale-stepwise", 8, sizes, func(o *orchestrator, ctx context.Context, s Step) { o.scale(ctx, int(s.Amount), 1) }),
	}
}

// ForEphemeral makes the restart among faults an operation of the orchestrator. An
// ephemeral node gives up its vote when it stops, so a restart beside a deploy would
// be a second replica stopped without waiting for readiness.
func ForEphemeral(faults []Fault) []Fault {
	faults = slices.Clone(faults)
	for i, f := range faults {
		if f.Name == faultRestart {
			faults[i] = deployFault(f.Name, f.Weight, nil, func(o *orchestrator, ctx context.Context, s Step) {
				if len(o.current()) > 1 { // the cluster ends with its only replica
					o.restart(ctx, s)
				}
			})
		}
	}
	return faults
}

// on returns the replica on a host, if there is one.
func (o *orchestrator) on(host string) []replica {
	return slices.DeleteFunc(o.current(), func(r replica) bool { return r.host != host })
}

// replace replaces the old replicas, surge at a time. With surge 0 it stops one
// before it starts its successor.
func (o *orchestrator) replace(ctx context.Context, old []replica, surge int, how stopMethod) {
	if size := len(o.current()); size < 3 { // too small to spare a replica
		surge = max(surge, 1)
		if how == byKill {
			how = o.graceful(size)
		}
	}
	surge = min(surge, len(o.vacant))
	for batch := range slices.Chunk(old, max(surge, 1)) {
		if surge > 0 && !o.add(ctx, len(batch)) {
			return
		}
		together := len(batch)
		if how == byKill {
			together = 1
		}
		for part := range slices.Chunk(batch, together) {
			if !o.remove(ctx, part, how) {
				return
			}
		}
		if surge == 0 && !o.add(ctx, 1) {
			return
		}
	}
}

// scale adds replicas or removes the oldest, up to step at a time, until there are size.
func (o *orchestrator) scale(ctx context.Context, size, step int) {
	size = min(size, len(o.p.Nodes()))
	for {
		switch all := o.current(); {
		case len(all) < size && o.add(ctx, min(step, size-len(all))):
		case len(all) > size && o.remove(ctx, all[:min(step, len(all)-size)], o.graceful(size)):
		default:
			return
		}
	}
}

// killAndRemove kills a replica, removes it from the cluster as an operator would,
// and starts another.
func (o *orchestrator) killAndRemove(ctx context.Context, s Step) {
	victim := o.on(s.Node)
	if len(victim) == 0 || len(o.current()) < 3 || !o.remove(ctx, victim, byKill) {
		return
	}
	// The cluster may refuse or have no leader. The new replica must join regardless.
	rest := o.current()
	for try := 0; try < 6 && !o.removeMember(ctx, rest[try%len(rest)].host, victim[0].id); try++ {
		sleep(ctx, 500*time.Millisecond)
	}
	o.add(ctx, 1)
}

// restart stops a replica gracefully and starts it again on its data.
func (o *orchestrator) restart(ctx context.Context, s Step) {
	if batch := o.on(s.Node); len(batch) > 0 {
		over := o.stop(ctx, batch, byTerm)
		sleep(ctx, s.For)
		o.run(ctx, batch)
		over()
	}
}
