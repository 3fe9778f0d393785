package harness

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/miwnode/miwnode/internal/failpoint"
)

// Verbs that need a FailpointCluster.
const (
	VerbStep Verb = "step" // crash a node at a failpoint
	VerbAil  Verb = "ail"  // make a node's disk slow, full or failing
)

// FailpointCluster is a Cluster that can inject faults inside its nodes. Its methods tolerate
// nodes that are down. A fault takes effect only when the node reaches the failpoint, so the
// cluster itself records the fault's window.
type FailpointCluster interface {
	Cluster
	// Doom crashes the node, as kill -9 would, when it reaches d.Step for the d.Nth time from
	// now.
	Doom(node string, d CrashPoint)
	// DoomStart kills the node, arms the crash point and starts the node again.
	DoomStart(node string, d CrashPoint) error
	// Revive disarms the crash point, and restarts the node if it has crashed.
	Revive(node string) error
	// Ail injects DiskSlow, DiskFailing or DiskFull. A slow disk takes delay for each write.
	// Cure heals the disk, and restarts the node if it has stopped.
	Ail(node, ailment string, delay time.Duration)
	Cure(node string) error
}

// CrashPoint is where a node crashes: the Nth time it reaches the failpoint Step.
type CrashPoint struct {
	Step failpoint.Name `json:"step"`
	Nth  int            `json:"nth"`
	// Torn simulates a power loss that leaves the current write half done.
	Torn bool `json:"torn,omitempty"`
}

// phase is when a failpoint is reached. Faults choose failpoints by phase so that the crash is
// likely to happen.
type phase uint8

const (
	running  phase = iota // often, on any node
	leading               // often, on the leader
	electing              // on all nodes, during an election
	starting              // during startup
)

// crashPoints lists the failpoints of each phase, with the largest Nth to draw.
var crashPoints = []struct {
	when  phase
	most  int
	steps []failpoint.Name
}{
	{running, 40, []failpoint.Name{
		failpoint.LogWrite, failpoint.LogSync, failpoint.LogSynced, failpoint.AppendAnswer, failpoint.AppendAnswered,
		failpoint.TermAnswer, failpoint.TermAnswered,
	}},
	{running, 8, []failpoint.Name{failpoint.GrantAnswer, failpoint.ReleaseAnswer}},
	{running, 2, []failpoint.Name{
		failpoint.LogBegin, failpoint.LogBegun, failpoint.LogMove, failpoint.LogMoved, failpoint.LogCut, failpoint.LogWasCut,
		failpoint.SnapshotCreate, failpoint.SnapshotCreated, failpoint.SnapshotWrote, failpoint.SnapshotClose, failpoint.SnapshotClosed,
		failpoint.AddressesWrite, failpoint.AddressesRenamed, failpoint.AddressesWritten,
	}},
	{leading, 30, []failpoint.Name{
		failpoint.CommandsPropose, failpoint.CommandsCommitted, failpoint.CommandsAnswer, failpoint.CommandsAnswered,
		failpoint.KeepAliveAnswer, failpoint.KeepAliveAnswered,
	}},
	{leading, 5, []failpoint.Name{failpoint.ReadAnswer, failpoint.ReadAnswered}},
	{electing, 1, []failpoint.Name{
		failpoint.TermSave, failpoint.TermSaved, failpoint.VoteTermSave, failpoint.VoteTermSaved, failpoint.VoteSave, failpoint.VoteSaved,
		failpoint.VoteAnswer, failpoint.VoteAnswered,
	}},
	{starting, 1, []failpoint.Name{
		failpoint.IdentityWrite, failpoint.IdentityRenamed, failpoint.IdentityWritten, failpoint.AddressesWrite, failpoint.AddressesRenamed,
		failpoint.LogBegin, failpoint.LogBegun, failpoint.LogMove, failpoint.LogMoved, failpoint.SnapshotRestore, failpoint.SnapshotRestored,
		failpoint.RestartProof, failpoint.SessionOpened,
	}},
}

// drawCrashPoint returns a Fault.Draw that picks a failpoint from the given phases.
func drawCrashPoint(when ...phase) func(rng *rand.Rand, s *Step) {
	type choice struct {
		when phase
		most int
		step failpoint.Name
	}
	var choices []choice
	for _, d := range crashPoints {
		for _, w := range when {
			for _, step := range d.steps {
				if w == d.when {
					choices = append(choices, choice{w, d.most, step})
				}
			}
		}
	}
	return func(rng *rand.Rand, s *Step) {
		c := choices[rng.IntN(len(choices))]
		s.Doom = &CrashPoint{Step: c.step, Nth: 1 + rng.IntN(c.most), Torn: c.step == failpoint.LogSync && rng.IntN(2) == 0}
		if c.when == leading && rng.IntN(4) > 0 {
			s.Node = leader
		}
	}
}

var errNoFailpoints = errors.New("this fault needs simulated nodes with failpoints")

// onFailpointCluster adapts do to Fault.Inject or Fault.Heal.
func onFailpointCluster(do func(ctx context.Context, c FailpointCluster, s Step) error) func(context.Context, *Nemesis, Step) error {
	return func(ctx context.Context, n *Nemesis, s Step) error {
		c, ok := n.C.(FailpointCluster)
		if !ok {
			return errNoFailpoints
		}
		return do(ctx, c, s)
	}
}

// failpointFaults returns the faults that need a FailpointCluster.
func failpointFaults() []Fault {
	revive := onFailpointCluster(func(_ context.Context, c FailpointCluster, s Step) error { return c.Revive(s.Node) })
	diskFault := func(name string, weight int) Fault {
		return Fault{
			Name: name, Needs: []Verb{VerbAil}, Weight: weight, Late: true,
			Inject: onFailpointCluster(func(_ context.Context, c FailpointCluster, s Step) error { c.Ail(s.Node, s.Fault, s.Jump); return nil }),
			Heal:   onFailpointCluster(func(_ context.Context, c FailpointCluster, s Step) error { return c.Cure(s.Node) }),
		}
	}
	slow := diskFault(DiskSlow, 5)
	slow.Draw = func(rng *rand.Rand, s *Step) { s.Jump = draw(rng, 5*time.Millisecond, 500*time.Millisecond) }
	slow.Late, slow.Hits = false, hitsNode
	return []Fault{
		slow, diskFault(DiskFailing, 5), diskFault(DiskFull, 5),
		{
			Name: "crash-at", Needs: []Verb{VerbStep}, Weight: 14, Late: true, Draw: drawCrashPoint(running, leading),
			Inject: onFailpointCluster(func(_ context.Context, c FailpointCluster, s Step) error { c.Doom(s.Node, *s.Doom); return nil }),
			Heal:   revive,
		},
		{
			Name: "crash-voting", Needs: []Verb{VerbStep, VerbStepDown}, Weight: 6, Late: true, Draw: drawCrashPoint(electing),
			Inject: onFailpointCluster(func(ctx context.Context, c FailpointCluster, s Step) error {
				c.Doom(s.Node, *s.Doom)
				return c.StepDown(ctx)
			}),
			Heal: revive,
		},
		{
			Name: "crash-starting", Needs: []Verb{VerbStep, VerbCrash}, Weight: 8, Late: true, Draw: drawCrashPoint(starting),
			Inject: onFailpointCluster(func(_ context.Context, c FailpointCluster, s Step) error { return c.DoomStart(s.Node, *s.Doom) }),
			Heal:   revive,
		},
	}
}
