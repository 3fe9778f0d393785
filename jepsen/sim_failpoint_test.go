package jepsen_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/hook/testhook"
	"github.com/miwnode/miwnode/internal/testing/replay"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// This file implements harness.FailpointCluster for the simulation.

// errDead is returned by every failpoint of a node that has crashed at one.
var errDead = errors.New("the process is dead")

// armedCrash is a crash point and the number of hits left until it fires.
type armedCrash struct {
	harness.CrashPoint
	left atomic.Int64
}

// boot is the failpoint state of one start of a node. It exists before the node does.
type boot struct {
	s          *simCluster
	sn         *simNode
	proc       string
	dead       atomic.Bool // crashed at a failpoint
	diskFailed atomic.Bool // an essential write has failed
}

func (b *boot) hooks() testhook.Hooks {
	return testhook.Hooks{
		Call:   b.raftCall,
		Stored: func(entries []*raft.Log) { b.s.logs.stored(b.proc, entries...) },
		Applied: func(entry *raft.Log) {
			b.s.logs.applied(b.proc, entry)
			b.s.cfg.group.countPatches(entry)
		},
		Diverged: func(err error) { b.s.logs.diverged(b.proc, err) },
		// The free space of the machine that runs the test must not move leadership.
		DiskSpace: func() (free, total uint64) {
			if b.sn.diskLow.Load() > 0 {
				return 0, 1 << 40
			}
			return 1 << 39, 1 << 40
		},
		PublicRaftConfig: b.s.cfg.raftLease,
	}
}

// step is the node's TestHooks.Step.
func (b *boot) step(step failpoint.Name) error {
	if b.dead.Load() {
		return errDead
	}
	failpointsReached.Add(string(step), 1)
	if err := b.write(step); err != nil {
		return err
	}
	d := b.sn.crash.Load()
	if d == nil || d.Step != step || d.left.Add(-1) != 0 {
		return nil
	}
	if strings.HasSuffix(string(step), " answered") {
		time.Sleep(time.Microsecond) // let the response out first
	}
	if !b.die(d) || !d.Torn {
		return errDead
	}
	return failpoint.ErrTorn
}

// die simulates kill -9 from inside the node. Nothing it does afterwards has an effect,
// although its goroutines run on until their next failpoint.
func (b *boot) die(d *armedCrash) bool {
	if !b.dead.CompareAndSwap(false, true) {
		return false
	}
	s := b.s
	failpointCrashes.Add(string(d.Step), 1)
	s.c.Kill(b.sn.index)
	s.r.Kill(b.proc, "crash")
	over := s.r.Fault("crash-at", []string{b.sn.name}, b.sn.name+" dies at "+string(d.Step))
	if before := b.sn.revived.Swap(&over); before != nil {
		(*before)() // another fault has restarted it since
	}
	s.wg.Go(func() { // this goroutine may hold the node's locks
		if p := s.processOf(b.sn.name); p != nil && p.proc == b.proc {
			s.end(b.sn, p, "crash")
		}
	})
	return true
}

// diskFault is an injected disk fault.
type diskFault struct {
	kind  string
	delay time.Duration
	err   error
	over  atomic.Pointer[func()] // closes the fault's window, once a write has failed
}

// slowSteps are delayed by a slow disk. No goroutine waits for one of the node's locks there,
// which would halt the bubble's clock. Log writes are delayed in boot.delay.
var slowSteps = map[failpoint.Name]bool{
	failpoint.TermSave: true, failpoint.VoteTermSave: true, failpoint.VoteSave: true, failpoint.LogCut: true,
	failpoint.SnapshotCreate: true, failpoint.SnapshotClose: true, failpoint.AddressesWrite: true,
}

// fullSteps fail on a full disk. The write-ahead log is preallocated, so appends succeed.
var fullSteps = map[failpoint.Name]bool{
	failpoint.LogMove: true, failpoint.LogCut: true, failpoint.TermSave: true, failpoint.VoteTermSave: true, failpoint.VoteSave: true,
	failpoint.SnapshotCreate: true, failpoint.SnapshotClose: true, failpoint.IdentityWrite: true, failpoint.CommitmentWrite: true, failpoint.AddressesWrite: true,
}

// failingSteps fail on a failing disk, in addition to fullSteps.
var failingSteps = map[failpoint.Name]bool{failpoint.LogSync: true, failpoint.LogBegin: true}

// snapshotSteps may fail without stopping the node, which still has its log.
var snapshotSteps = map[failpoint.Name]bool{failpoint.SnapshotCreate: true, failpoint.SnapshotClose: true}

// write applies the current disk fault to a failpoint.
func (b *boot) write(step failpoint.Name) error {
	a := b.sn.disk.Load()
	switch {
	case a == nil:
	case a.kind == harness.DiskSlow:
		if slowSteps[step] {
			time.Sleep(a.delay)
		}
	case fullSteps[step], a.kind == harness.DiskFailing && failingSteps[step]:
		if !snapshotSteps[step] {
			b.refused(a, step)
		}
		return a.err
	}
	return nil
}

// delay delays one log write on a slow disk.
func (b *boot) delay(int) error {
	if a := b.sn.disk.Load(); a != nil && a.kind == harness.DiskSlow {
		time.Sleep(a.delay)
	}
	return nil
}

// refused records the first failure of an essential write, and the node's reaction.
func (b *boot) refused(a *diskFault, step failpoint.Name) {
	if !b.diskFailed.CompareAndSwap(false, true) {
		return
	}
	s := b.s
	over := s.r.Fault(a.kind, []string{b.sn.name}, fmt.Sprintf("%s: %v at %s", b.sn.name, a.err, step))
	if before := a.over.Swap(&over); before != nil {
		(*before)()
	}
	refusals.Add("processes", 1)
	change := s.r.Trouble(harness.DiskFailure{Node: b.sn.name, Proc: b.proc, What: a.err.Error()})
	s.wg.Go(func() {
		p := s.processOf(b.sn.name)
		if p == nil || p.proc != b.proc { // New returned the error, or the process was killed
			change(func(t *harness.DiskFailure) { t.Said, t.Saying, t.Ended = t.At, t.What, t.At })
			return
		}
		t := time.NewTicker(20 * time.Millisecond)
		defer t.Stop()
		for said := false; ; {
			gone := p.gone() // read first, since it may report and exit between two polls
			if err := p.n.Healthy(); err != nil && !said {
				said = true
				now := s.r.Now()
				change(func(t *harness.DiskFailure) { t.Said, t.Saying = now, err.Error() })
			}
			if gone {
				break
			}
			select {
			case <-t.C:
			case <-p.done:
			case <-p.dead:
				<-p.done
			}
		}
		s.mu.Lock()
		// A node that has left saves its peers' addresses as it exits. They are only a
		// hint, and like a killed node it has no time to report the error.
		killed := p.killed || p.leaving && step == failpoint.AddressesWrite
		s.mu.Unlock()
		now := s.r.Now()
		change(func(t *harness.DiskFailure) { t.Ended, t.Killed = now, killed })
	})
}

// diskLowFault reports no free space to a node. Under disk-full, by contrast, a
// write fails without warning.
func diskLowFault() harness.Fault {
	add := func(delta int32) func(context.Context, *harness.Nemesis, harness.Step) error {
		return func(_ context.Context, n *harness.Nemesis, step harness.Step) error {
			n.C.(*simCluster).node(step.Node).diskLow.Add(delta)
			return nil
		}
	}
	return harness.Fault{
		Name: harness.FaultDiskLow, Needs: []harness.Verb{harness.VerbAil}, Weight: 5, Inject: add(1), Heal: add(-1),
		Hits: func(_ *harness.Nemesis, step harness.Step) []string { return []string{step.Node} },
	}
}

// Ail implements harness.FailpointCluster.
func (s *simCluster) Ail(name, ailment string, delay time.Duration) {
	a := &diskFault{kind: ailment, delay: delay, err: syscall.EIO}
	if ailment == harness.DiskFull {
		a.err = syscall.ENOSPC
	}
	s.node(name).disk.Store(a)
}

// Cure implements harness.FailpointCluster.
func (s *simCluster) Cure(name string) error {
	a := s.node(name).disk.Swap(nil)
	if a == nil {
		return nil
	}
	over := func() {
		if over := a.over.Swap(nil); over != nil {
			(*over)()
		}
	}
	s.mu.Lock()
	p, b := s.nodes[name].process, s.nodes[name].boot
	s.mu.Unlock()
	if p != nil && b.diskFailed.Load() {
		s.wg.Go(func() { // restart it after it exits, as a supervisor would
			<-p.dead
			if err := s.start(name, false, over); err != nil {
				s.r.Notef(name, "%v", err)
			}
		})
		return nil
	}
	return s.start(name, false, over)
}

// Doom implements harness.FailpointCluster.
func (s *simCluster) Doom(name string, d harness.CrashPoint) {
	armed := &armedCrash{CrashPoint: d}
	armed.left.Store(int64(d.Nth))
	s.node(name).crash.Store(armed)
}

// DoomStart implements harness.FailpointCluster.
func (s *simCluster) DoomStart(name string, d harness.CrashPoint) error {
	started := s.r.Fault("crash-starting", []string{name}, name+" is killed and started, to die at "+string(d.Step))
	defer started()
	s.Crash(name)
	s.Doom(name, d)
	return s.Start(name, false)
}

// Revive implements harness.FailpointCluster.
func (s *simCluster) Revive(name string) error {
	s.node(name).crash.Store(nil)
	return s.start(name, false, func() {
		if over := s.node(name).revived.Swap(nil); over != nil {
			(*over)()
		}
	})
}

// TestSimBootstrap crashes each node in turn at each failpoint of the bootstrap. After a
// restart, all nodes must belong to one cluster.
func TestSimBootstrap(t *testing.T) {
	skipIfRaceOrShort(t)
	for _, c := range []struct {
		nth   int
		steps []failpoint.Name
	}{
		{1, []failpoint.Name{
			failpoint.IdentityWrite, failpoint.IdentityRenamed, failpoint.IdentityWritten, failpoint.CommitmentWrite, failpoint.CommitmentRenamed, failpoint.CommitmentWritten,
			failpoint.CommitmentAnswer, failpoint.CommitmentAnswered, failpoint.LogBegin, failpoint.LogBegun, failpoint.LogWrite, failpoint.LogSync, failpoint.LogSynced,
			failpoint.TermSave, failpoint.TermSaved, failpoint.VoteTermSave, failpoint.VoteTermSaved, failpoint.VoteSave, failpoint.VoteSaved,
			failpoint.VoteAnswer, failpoint.VoteAnswered, failpoint.AppendAnswer, failpoint.AppendAnswered, failpoint.AddressesWrite,
			failpoint.CommandsPropose, failpoint.CommandsCommitted, failpoint.SessionOpened,
		}},
		{2, []failpoint.Name{
			failpoint.IdentityWrite, failpoint.IdentityRenamed, failpoint.IdentityWritten, failpoint.LogWrite, failpoint.LogSync, failpoint.LogSynced,
			failpoint.TermSave, failpoint.TermSaved, failpoint.AppendAnswered,
		}},
		{3, []failpoint.Name{failpoint.IdentityWrite, failpoint.IdentityRenamed, failpoint.LogSync, failpoint.TermSaved}},
	} {
		for _, step := range c.steps {
			t.Run(fmt.Sprintf("%s_%d", strings.ReplaceAll(string(step), " ", "_"), c.nth), func(t *testing.T) {
				t.Parallel()
				deaths := 0
				for i := range 3 {
					synctest.Test(t, func(t *testing.T) {
						name := fmt.Sprintf("n%d", i+1)
						s := newSim(t, simConfig{
							seed: int64(c.nth), name: "bootstrap", singletons: []string{"solo1"}, handles: []string{"raw1"}, restless: -1,
							crashPoints: map[string]harness.CrashPoint{name: {Step: step, Nth: c.nth, Torn: i == 0 && step == failpoint.LogSync}},
						})
						time.Sleep(4 * time.Second)
						if s.node(name).revived.Load() != nil {
							deaths++
						}
						if err := s.Revive(name); err != nil {
							t.Error(err)
						}
						time.Sleep(time.Second)
						if !s.ready(30 * time.Second) {
							t.Errorf("%s died at %q: not ready 30 s after it was started again", name, step)
						}
						h, extra := s.finish()
						verify(t, h, nil, extra...)
					})
				}
				if deaths == 0 {
					t.Errorf("no node crashed at %q, so nothing was tested", step)
				}
			})
		}
	}
}

// How often, over all seeds, each failpoint was reached, and how often a node crashed at it.
var failpointsReached, failpointCrashes replay.Totals

// refusals counts, over all seeds, the processes that had a failed write.
var refusals replay.Totals

// leastRefusals is the minimum of refusals in a run of all seeds.
const leastRefusals = 60

// leastHit is the minimum number of failpoints at which nodes must crash in a run of all
// seeds. TestSimBootstrap covers those of the bootstrap.
const leastHit = 40

// checkFailpointCoverage fails a run of many seeds that missed too many failpoints.
func checkFailpointCoverage(t *testing.T) {
	t.Helper()
	var never, unhit []string
	for _, step := range failpoint.All() {
		reached, crashes := failpointsReached.Counts()[string(step)], failpointCrashes.Counts()[string(step)]
		t.Logf("%-22s reached %7d times, %d crashes", step, reached, crashes)
		if reached == 0 {
			never = append(never, string(step))
		}
		if crashes == 0 {
			unhit = append(unhit, string(step))
		}
	}
	refused := refusals.Counts()["processes"]
	t.Logf("%d processes had a failed write; nodes crashed at %d failpoints", refused, len(failpoint.All())-len(unhit))
	if refused < leastRefusals {
		t.Errorf("%d processes had a failed write, want at least %d", refused, leastRefusals)
	}
	if len(never) > 0 {
		t.Errorf("failpoints never reached: %q", never)
	}
	if n := len(failpoint.All()) - len(unhit); n < leastHit {
		t.Errorf("nodes crashed at %d failpoints, want at least %d; none at %q", n, leastHit, unhit)
	}
}
