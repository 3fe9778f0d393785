package jepsen

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/miwnode/miwnode/node"
)

// What only a node suffers that can be reached into.
const (
	VerbStep Verb = "step" // it dies at a step of its own work
	VerbAil  Verb = "ail"  // its disk is slow, full or fails
)

// FailpointCluster is a Cluster that reaches into its nodes. Methods bear nodes that are
// down. What they do begins when the node comes to it: the cluster itself
// tells the recorder when a node is hit and when no longer.
type FailpointCluster interface {
	Cluster
	// Doom has the node die as by kill -9 when it comes to a step for the n-th
	// time from now: nothing that follows is done.
	Doom(node string, d CrashPoint)
	// DoomStart is Doom for a node that is killed and started for it.
	DoomStart(node string, d CrashPoint) error
	// Revive takes a doom back; who has died of it is started.
	Revive(node string) error
	// Ail has a node's disk suffer from one of the ailments: a slow one takes delay
	// for each write. Cure ends that; whose node has stopped for it is started.
	Ail(node, ailment string, delay time.Duration)
	Cure(node string) error
}

// CrashPoint is where a node dies.
type CrashPoint struct {
	Step node.Failpoint `json:"step"`
	Nth  int            `json:"nth"`
	// Torn: with the power lost, so that half of what was being written is.
	Torn bool `json:"torn,omitempty"`
}

// When a step is taken, so that a doom is likely to come to pass.
type phase uint8

const (
	running  phase = iota // by any node, often
	leading               // by the leader, often
	electing              // by all, in an election
	starting              // by a node that starts
)

// crashPoints are the steps by the occasion on which they are tried, with the largest n.
var crashPoints = []struct {
	when  phase
	most  int
	steps []node.Failpoint
}{
	{running, 40, []node.Failpoint{
		node.StepLogWrite, node.StepLogSync, node.StepLogSynced, node.StepAppendAnswer, node.StepAppendAnswered,
		node.StepTermAnswer, node.StepTermAnswered,
	}},
	{running, 8, []node.Failpoint{node.StepGrantAnswer, node.StepReleaseAnswer}},
	{running, 2, []node.Failpoint{
		node.StepLogBegin, node.StepLogBegun, node.StepLogMove, node.StepLogMoved, node.StepLogCut, node.StepLogWasCut,
		node.StepSnapshotCreate, node.StepSnapshotCreated, node.StepSnapshotWrote, node.StepSnapshotClose, node.StepSnapshotClosed,
		node.StepAddressesWrite, node.StepAddressesRenamed, node.StepAddressesWritten,
	}},
	{leading, 30, []node.Failpoint{
		node.StepCommandsPropose, node.StepCommandsCommitted, node.StepCommandsAnswer, node.StepCommandsAnswered,
		node.StepKeepAliveAnswer, node.StepKeepAliveAnswered,
	}},
	{leading, 5, []node.Failpoint{node.StepReadAnswer, node.StepReadAnswered}},
	{electing, 1, []node.Failpoint{
		node.StepTermSave, node.StepTermSaved, node.StepVoteTermSave, node.StepVoteTermSaved, node.StepVoteSave, node.StepVoteSaved,
		node.StepVoteAnswer, node.StepVoteAnswered,
	}},
	{starting, 1, []node.Failpoint{
		node.StepIdentityWrite, node.StepIdentityRenamed, node.StepIdentityWritten, node.StepAddressesWrite, node.StepAddressesRenamed,
		node.StepLogBegin, node.StepLogBegun, node.StepLogMove, node.StepLogMoved, node.StepSnapshotRestore, node.StepSnapshotRestored,
		node.StepRestartProof, node.StepSessionOpened,
	}},
}

// drawCrashPoint returns the Draw of a fault: a step of one of the occasions.
func drawCrashPoint(when ...phase) func(rng *rand.Rand, s *Step) {
	type choice struct {
		when phase
		most int
		step node.Failpoint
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
		s.Doom = &CrashPoint{Step: c.step, Nth: 1 + rng.IntN(c.most), Torn: c.step == node.StepLogSync && rng.IntN(2) == 0}
		if c.when == leading && rng.IntN(4) > 0 {
			s.Node = leader
		}
	}
}

var errNoFailpoints = errors.New("this needs nodes that can be reached into")

// onFailpointCluster makes half of a fault of a node's insides.
func onFailpointCluster(do func(ctx context.Context, c FailpointCluster, s Step) error) func(context.Context, *Nemesis, Step) error {
	return func(ctx context.Context, n *Nemesis, s Step) error {
		c, ok := n.C.(FailpointCluster)
		if !ok {
			return errNoFailpoints
		}
		return do(ctx, c, s)
	}
}

// failpointFaults are those of the simulation alone.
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
