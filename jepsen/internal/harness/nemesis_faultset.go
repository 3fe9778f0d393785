package harness

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// Verbs that need real processes.
const (
	VerbCrashHost Verb = "crash-host" // kill -9 of the node, its guard and its commands
	VerbDisk      Verb = "disk"       // disk writes fail
	VerbDrain     Verb = "drain"      // an operator drains the node
)

// Machines is a Cluster of real processes. Its methods tolerate nodes that are down.
type Machines interface {
	Cluster
	// CrashHost kills everything that runs on a node's machine.
	CrashHost(node string)
	FillDisk(node string) error
	FreeDisk(node string) error
	// Drain drains a node through any node that responds. Undrain reverses that.
	Drain(ctx context.Context, node string) error
	Undrain(ctx context.Context, node string) error
}

// FaultSet is a named group of faults that a user can select with --nemesis.
type FaultSet struct {
	Name, What string
	Faults     []Fault
}

// FaultSets returns all fault sets.
func FaultSets() []FaultSet {
	all := AllFaults()
	some := func(names ...string) (picked []Fault) {
		for _, f := range all {
			if slices.Contains(names, f.Name) {
				picked = append(picked, f)
			}
		}
		return picked
	}
	return []FaultSet{
		{"partition", "cut the network between nodes, in one or both directions", some("cut", "cut-link", "cut-outgoing", "cut-incoming", "cut-one-way", "cut-all", "isolate-leader")},
		{"kill", "SIGKILL one node, two nodes, or every process of a node's host", append(some("crash", "crash-two"), crashHost)},
		{"pause", "SIGSTOP a node for up to 9s, often for only 0.5s to 3s", append(some("pause"), shortPause)},
		{"restart", "stop a node gracefully and start it again", some(faultRestart)},
		{"slow-network", "delay and drop packets", append(some("lossy"), slowNode)},
		{"full-disk", "fill a node's disk, or make its writes fail", []Fault{fullDisk}},
		{"step-down", "transfer raft leadership", some("step-down")},
		{"drain", "drain a node, then undrain it", []Fault{drained}},
		{"replace", "rolling deploy: give replicas a new ID, address and disk", ReplaceFaults()},
		{"scale", "scale to between 1 and 7 replicas", ScaleFaults()},
		{"hang", "make a command stop its heartbeats, and sometimes ignore SIGTERM", HangFaults()},
		{"starve", "limit the CPU of one or all nodes, and run busy goroutines in them", starveFaults()},
		{httpFaultSet, "lose, delay, repeat and cut the Go client's requests and responses", httpFaults()},
	}
}

// ChooseFaultSets returns the named fault sets. Without names it returns all sets.
func ChooseFaultSets(names []string) ([]FaultSet, error) {
	all := FaultSets()
	if len(names) == 0 {
		return all, nil
	}
	var chosen []FaultSet
	for _, name := range names {
		i := slices.IndexFunc(all, func(p FaultSet) bool { return p.Name == name })
		if i < 0 {
			return nil, fmt.Errorf("unknown fault set %q (valid: %s)", name, strings.Join(FaultSetNames(all), ", "))
		}
		if !slices.ContainsFunc(chosen, func(p FaultSet) bool { return p.Name == name }) {
			chosen = append(chosen, all[i])
		}
	}
	return chosen, nil
}

// needs reports whether any fault in the sets needs v.
func needs(sets []FaultSet, v Verb) bool {
	return slices.ContainsFunc(sets, func(p FaultSet) bool {
		return slices.ContainsFunc(p.Faults, func(f Fault) bool { return slices.Contains(f.Needs, v) })
	})
}

// FaultSetNames returns the names of the fault sets.
func FaultSetNames(all []FaultSet) (names []string) {
	for _, p := range all {
		names = append(names, p.Name)
	}
	return names
}

// Available returns the fault sets reduced to the faults that c supports. missing gives the
// reason for each fault that was dropped.
func Available(all []FaultSet, c Cluster) (can []FaultSet, missing []string) {
	for _, p := range all {
		var faults []Fault
		for _, f := range p.Faults {
			if err := f.Available(c); err != nil {
				missing = append(missing, err.Error())
				continue
			}
			faults = append(faults, f)
		}
		if p.Faults = faults; len(faults) > 0 {
			can = append(can, p)
		}
	}
	return can, missing
}

// BalancedSchedule draws a schedule in which all fault sets occur equally often, with one
// fault every 2 to 9 s. The last faults are shortened to end at about length. The seed
// determines everything except which node is the leader.
func BalancedSchedule(seed int64, sets []FaultSet, nodes []string, length time.Duration) []Step {
	rng := rand.New(rand.NewPCG(uint64(seed), 0x746f7274))
	var steps []Step
	var deck []int
	for at := draw(rng, time.Second, 3*time.Second); at < length && len(sets) > 0; at += draw(rng, 2*time.Second, 9*time.Second) {
		if len(deck) == 0 {
			deck = rng.Perm(len(sets))
		}
		f := drawFault(rng, sets[deck[0]].Faults)
		deck = deck[1:]
		s := newStep(rng, f, nodes, at)
		s.For = min(s.For, max(length-at, 500*time.Millisecond))
		if f.Heal == nil {
			s.For = time.Second // the action is instantaneous, but its effects are not
		}
		steps = append(steps, s)
	}
	return steps
}

var errNoMachine = errors.New("this fault needs real processes")

// onMachine adapts do to Fault.Inject or Fault.Heal.
func onMachine(do func(ctx context.Context, m Machines, s Step) error) func(context.Context, *Nemesis, Step) error {
	return func(ctx context.Context, n *Nemesis, s Step) error {
		m, ok := n.C.(Machines)
		if !ok {
			return errNoMachine
		}
		return do(ctx, m, s)
	}
}

// A short pause makes a node's timers overdue, but usually leaves its session alive.
const (
	faultShortPause = "short-pause"
	shortPauseMin   = 500 * time.Millisecond
	shortPauseMax   = 3 * time.Second
)

var shortPause = Fault{
	Name: faultShortPause, Needs: []Verb{VerbPause}, Weight: 10, Hits: hitsNode,
	// Drawing another number would change the later steps of every seed.
	Draw:   func(_ *rand.Rand, s *Step) { s.For = shortPauseMin + s.For%(shortPauseMax-shortPauseMin) },
	Inject: func(_ context.Context, n *Nemesis, s Step) error { n.C.Pause(s.Node); return nil },
	Heal:   func(_ context.Context, n *Nemesis, s Step) error { n.C.Resume(s.Node); return nil },
}

var crashHost = Fault{
	Name: "crash-host", Needs: []Verb{VerbCrashHost}, Weight: 8, Hits: hitsNode,
	Inject: onMachine(func(_ context.Context, m Machines, s Step) error { m.CrashHost(s.Node); return nil }),
	Heal:   onMachine(func(_ context.Context, m Machines, s Step) error { return m.Start(s.Node, false) }),
}

var fullDisk = Fault{
	Name: FaultDisk, Needs: []Verb{VerbDisk}, Weight: 5, Hits: hitsNode,
	Draw:   func(_ *rand.Rand, s *Step) { s.For = max(s.For, writesFailAfter+time.Second) },
	Inject: onMachine(func(_ context.Context, m Machines, s Step) error { return m.FillDisk(s.Node) }),
	Heal:   onMachine(func(_ context.Context, m Machines, s Step) error { return m.FreeDisk(s.Node) }),
}

var drained = Fault{
	Name: faultDrain, Needs: []Verb{VerbDrain}, Weight: 5, Hits: hitsNode,
	Inject: onMachine(func(ctx context.Context, m Machines, s Step) error { return m.Drain(ctx, s.Node) }),
	Heal:   onMachine(func(ctx context.Context, m Machines, s Step) error { return m.Undrain(ctx, s.Node) }),
}

// slowNode delays all traffic to and from one node, and drops a little of it.
var slowNode = Fault{
	Name: "slow-node", Needs: []Verb{VerbShape}, Weight: 4, Hits: hitsNode,
	Draw: func(rng *rand.Rand, s *Step) {
		s.Amount, s.Jump = 0.05*rng.Float64(), draw(rng, 5*time.Millisecond, 150*time.Millisecond)
	},
	Inject: func(_ context.Context, n *Nemesis, s Step) error {
		n.others(s.Node, func(o string) {
			n.C.Shape(s.Node, o, s.Jump, s.Jump/2, s.Amount)
			n.C.Shape(o, s.Node, s.Jump, s.Jump/2, s.Amount)
		})
		return nil
	},
	Heal: func(_ context.Context, n *Nemesis, s Step) error {
		n.others(s.Node, func(o string) {
			n.C.Shape(s.Node, o, 0, 0, 0)
			n.C.Shape(o, s.Node, 0, 0, 0)
		})
		return nil
	},
}
