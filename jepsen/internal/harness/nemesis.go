package harness

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// Step is one fault in a schedule. It is plain data, so that a schedule can be printed,
// replayed and shrunk.
type Step struct {
	At    time.Duration `json:"at"`
	For   time.Duration `json:"for"` // time until it is healed
	Fault string        `json:"fault"`
	// Node is the target, or "leader" for the leader at that time. Other is the second target
	// of a fault that involves two nodes.
	Node   string        `json:"node,omitempty"`
	Other  string        `json:"other,omitempty"`
	Amount float64       `json:"amount,omitempty"` // packet loss, clock rate, surge or number of replicas
	Jump   time.Duration `json:"jump,omitempty"`   // clock jump, or delay
	Doom   *CrashPoint   `json:"doom,omitempty"`   // where the node crashes
}

func (s Step) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%v +%v %s", s.At.Round(time.Millisecond), s.For.Round(time.Millisecond), s.Fault)
	for _, w := range []string{s.Node, s.Other} {
		if w != "" {
			b.WriteString(" " + w)
		}
	}
	if s.Amount != 0 {
		fmt.Fprintf(&b, " %.4f", s.Amount)
	}
	if s.Jump != 0 {
		fmt.Fprintf(&b, " %v", s.Jump.Round(time.Millisecond))
	}
	if s.Doom != nil {
		fmt.Fprintf(&b, " %q (%d)", s.Doom.Step, s.Doom.Nth)
	}
	return b.String()
}

// Fault is a kind of fault.
type Fault struct {
	Name   string
	Needs  []Verb
	Weight int // relative frequency in a schedule
	// Draw fills in the random parameters of a step.
	Draw func(rng *rand.Rand, s *Step)
	// Hits returns the nodes that are unreliable while the fault lasts.
	Hits func(n *Nemesis, s Step) []string
	// Inject starts the fault and Heal ends it. Both must tolerate nodes that are down.
	Inject func(ctx context.Context, n *Nemesis, s Step) error
	// Late marks a fault that takes effect later, if at all. The cluster records its window,
	// not the Nemesis.
	Late bool
	// Flaps marks a fault that is alternately healed and injected, every Step.Jump.
	Flaps bool
	Heal  func(ctx context.Context, n *Nemesis, s Step) error
}

// Available returns nil if c supports the fault, or else the reason.
func (f *Fault) Available(c Cluster) error {
	for _, v := range f.Needs {
		if err := c.Can(v); err != nil {
			return fmt.Errorf("%s: %w", f.Name, err)
		}
	}
	return nil
}

// Schedule draws one fault every 2 to 12 s until length. The seed determines everything except
// which node is the leader.
func Schedule(seed int64, faults []Fault, nodes []string, length time.Duration) []Step {
	rng := rand.New(rand.NewPCG(uint64(seed), 0x6d6977))
	var steps []Step
	for at := draw(rng, 2*time.Second, 6*time.Second); at < length; at += draw(rng, 2*time.Second, 12*time.Second) {
		steps = append(steps, newStep(rng, drawFault(rng, faults), nodes, at))
	}
	return steps
}

// drawFault picks a fault by weight.
func drawFault(rng *rand.Rand, faults []Fault) Fault {
	total := 0
	for _, f := range faults {
		total += f.Weight
	}
	pick := rng.IntN(total)
	for _, f := range faults {
		if pick -= f.Weight; pick < 0 {
			return f
		}
	}
	panic("no fault has a weight")
}

// newStep draws the targets, duration and parameters of a fault.
func newStep(rng *rand.Rand, f Fault, nodes []string, at time.Duration) Step {
	s := Step{At: at, For: draw(rng, 100*time.Millisecond, 9*time.Second), Fault: f.Name}
	i := rng.IntN(len(nodes))
	s.Node, s.Other = nodes[i], nodes[(i+1+rng.IntN(len(nodes)-1))%len(nodes)]
	if rng.IntN(3) == 0 {
		s.Node = leader
	}
	if f.Draw != nil {
		f.Draw(rng, &s)
	}
	return s
}

const leader = "leader"

func draw(rng *rand.Rand, from, to time.Duration) time.Duration {
	return from + time.Duration(rng.Int64N(int64(to-from)))
}

// Nemesis executes a schedule against a cluster.
type Nemesis struct {
	C      Cluster
	R      *Recorder
	Faults []Fault

	cuts map[[2]string]int // owned by Run; number of active cuts, by direction
	last string            // the last known leader

	orchestrator *orchestrator // nil: the members are fixed
}

// Run executes steps. It heals every injected fault before it returns, even if ctx is done
// early.
func (n *Nemesis) Run(ctx context.Context, steps []Step) {
	n.cuts = map[[2]string]int{}
	type healing struct {
		at     time.Duration // when to heal the fault, or to toggle it if it flaps
		off    bool          // a flapping fault is currently healed
		s      Step
		f      *Fault
		healed func()
	}
	var active []healing
	heal := func(h healing) {
		if h.f.Heal != nil && !h.off {
			if err := h.f.Heal(ctx, n, h.s); err != nil {
				n.R.Notef(h.s.Node, "heal %s: %v", h.f.Name, err)
			}
		}
		h.healed()
	}
	begin := n.R.Now()
	timer := time.NewTimer(0)
	defer timer.Stop()
	wait := func(until time.Duration) bool {
		timer.Reset(max(0, begin+until-n.R.Now()))
		select {
		case <-timer.C:
			return true
		case <-ctx.Done():
			return false
		}
	}
	for len(steps) > 0 || len(active) > 0 {
		if ctx.Err() != nil {
			for _, h := range active {
				heal(h)
			}
			return
		}
		slices.SortStableFunc(active, func(a, b healing) int { return cmp.Compare(a.at, b.at) })
		if len(active) > 0 && (len(steps) == 0 || active[0].at <= steps[0].At) {
			h := active[0]
			if !wait(h.at) {
				continue
			}
			active = active[1:]
			end := h.s.At + h.s.For
			if h.at >= end {
				heal(h)
				continue
			}
			do := h.f.Heal
			if h.off {
				do = h.f.Inject
			}
			if err := do(ctx, n, h.s); err != nil {
				n.R.Notef(h.s.Node, "%s: %v", h.f.Name, err)
			}
			h.off, h.at = !h.off, min(end, h.at+h.s.Jump)
			active = append(active, h)
			continue
		}
		s := steps[0]
		if !wait(s.At) {
			continue
		}
		steps = steps[1:]
		f := n.fault(s.Fault)
		if l := n.C.Leader(); l != "" {
			n.last = l
		}
		if n.orchestrator != nil {
			s = n.orchestrator.aim(s)
		}
		if s.Node == leader {
			s.Node = cmp.Or(n.last, n.C.Nodes()[0])
			if s.Other == s.Node {
				i := slices.Index(n.C.Nodes(), s.Node)
				s.Other = n.C.Nodes()[(i+1)%len(n.C.Nodes())]
			}
		}
		if f == nil {
			n.R.Notef(s.Node, "unknown fault: %s", s.Fault)
			continue
		}
		if err := f.Available(n.C); err != nil {
			n.R.Notef(s.Node, "not available: %v", err)
			continue
		}
		var hits []string
		if f.Hits != nil {
			hits = f.Hits(n, s)
		}
		healed := func() {}
		if f.Late {
			n.R.Notef(s.Node, "%v", s)
		} else {
			healed = n.R.Fault(f.Name, hits, s.String())
		}
		if err := f.Inject(ctx, n, s); err != nil {
			n.R.Notef(s.Node, "inject %s: %v", f.Name, err)
		}
		h := healing{at: s.At + s.For, s: s, f: f, healed: healed}
		if f.Flaps && s.Jump > 0 {
			h.at = min(h.at, s.At+s.Jump)
		}
		active = append(active, h)
	}
}

func (n *Nemesis) fault(name string) *Fault {
	for i := range n.Faults {
		if n.Faults[i].Name == name {
			return &n.Faults[i]
		}
	}
	return nil
}

// cut and mend keep a count, so that overlapping faults can cut the same direction.
func (n *Nemesis) cut(from, to string) {
	if from == to {
		return
	}
	if n.cuts[[2]string{from, to}]++; n.cuts[[2]string{from, to}] == 1 {
		n.C.Cut(from, to)
	}
}

func (n *Nemesis) mend(from, to string) {
	if from == to {
		return
	}
	if n.cuts[[2]string{from, to}]--; n.cuts[[2]string{from, to}] == 0 {
		n.C.Mend(from, to)
	}
}

// others calls f for every node except node.
func (n *Nemesis) others(node string, f func(other string)) {
	for _, o := range n.C.Nodes() {
		if o != node {
			f(o)
		}
	}
}
