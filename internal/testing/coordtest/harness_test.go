package coordtest_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/coordtest"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
)

// The narrower interfaces of package worker are subsets of coord.Cluster, so the suite
// covers them too.
var (
	_ worker.State       = coord.Cluster(nil)
	_ worker.SweeperNode = coord.Cluster(nil)
	_ worker.MirrorNode  = coord.Cluster(nil)
)

// A backend is a cluster with default timings: session TTL 10s, renewal every 2s, margin
// 1s, stop budget 1s. It has two instances, a and b, and neither is the leader. All faults
// apply to a.
type backend interface {
	instances() (a, b coord.Cluster)
	leaderView() *fsm.View
	leaderPropose(ctx context.Context, op fsm.Op) (*fsm.Result, error)
	runs() []run // the outstanding runs of a

	partition()
	heal()
	delayReplication(d time.Duration)
	dropResponses() // commands reach the leader, but nothing comes back
	restoreResponses()
	loseQuorum()
	restoreQuorum() // returns once a leader of a new term serves
	suspend()       // the host resumes from a short suspend
	crash()
	restart() coord.Cluster // on the same host and data directory
	leave()                 // does not wait
}

// run holds the fields that node.Run and coordtest.Run have in common.
type run struct {
	id              uint64
	key             string
	token           uint64
	stopping, stuck bool
	stack           string
}

type fakeBackend struct {
	w    *coordtest.World
	a, b *coordtest.Instance
}

func newFakeBackend(t *testing.T) backend {
	w := coordtest.New(coordtest.Timing{})
	t.Cleanup(w.Close)
	return &fakeBackend{w: w, a: w.Join("a"), b: w.Join("b")}
}

func (f *fakeBackend) instances() (a, b coord.Cluster)  { return f.a, f.b }
func (f *fakeBackend) leaderView() *fsm.View            { return f.w.View() }
func (f *fakeBackend) partition()                       { f.a.Cut() }
func (f *fakeBackend) heal()                            { f.a.Heal() }
func (f *fakeBackend) delayReplication(d time.Duration) { f.a.Lag(d) }
func (f *fakeBackend) restoreResponses()                { f.a.Fault(nil) }
func (f *fakeBackend) loseQuorum()                      { f.w.LoseQuorum() }
func (f *fakeBackend) restoreQuorum()                   { f.w.RestoreQuorum() }
func (f *fakeBackend) suspend()                         { f.a.Doubt() }
func (f *fakeBackend) crash()                           { f.a.Crash() }
func (f *fakeBackend) restart() coord.Cluster           { return f.w.Restart(f.a, true) }
func (f *fakeBackend) leave()                           { f.a.Leave() }

func (f *fakeBackend) leaderPropose(_ context.Context, op fsm.Op) (*fsm.Result, error) {
	return f.w.Propose(op)
}

func (f *fakeBackend) dropResponses() {
	f.a.Fault(func(fsm.Op) coordtest.Fault { return coordtest.LoseReply })
}

func (f *fakeBackend) runs() (all []run) {
	for _, r := range f.a.Runs() {
		all = append(all, run{r.ID, r.Key, r.Token, r.Stopping, r.Stuck, r.Stack})
	}
	return all
}

type nodeBackend struct {
	c       *nodetest.Cluster
	a, b    int
	leaving sync.WaitGroup
}

func newNodeBackend(t *testing.T) backend {
	n := &nodeBackend{}
	t.Cleanup(n.leaving.Wait) // runs after nodetest has stopped the nodes
	n.c = nodetest.New(t, nodetest.Config{Nodes: 3, Seed: 1})
	n.c.WaitVoters(3)
	n.c.WaitReady()
	leader := n.c.WaitLeader()
	n.a, n.b = (leader+1)%3, (leader+2)%3
	return n
}

func (n *nodeBackend) leader() *node.Node { return n.c.Node(n.c.Leader()) }

// linkToA returns the hosts of the link from the leader to a.
func (n *nodeBackend) linkToA() (from, to string) { return n.c.Host(n.c.Leader()), n.c.Host(n.a) }

func (n *nodeBackend) instances() (a, b coord.Cluster) { return n.c.Node(n.a), n.c.Node(n.b) }
func (n *nodeBackend) leaderView() *fsm.View           { return n.leader().View() }
func (n *nodeBackend) partition()                      { n.c.Isolate(n.a) }
func (n *nodeBackend) heal()                           { n.c.Rejoin(n.a) }
func (n *nodeBackend) dropResponses()                  { n.c.Net.CutOneWay(n.linkToA()) }
func (n *nodeBackend) restoreResponses()               { n.c.Net.HealAll() }
func (n *nodeBackend) suspend()                        { n.c.Clock(n.a).Suspend(3 * time.Second) }
func (n *nodeBackend) crash()                          { n.c.Crash(n.a) }
func (n *nodeBackend) leave()                          { n.leaving.Go(func() { _ = n.c.Stop(n.a) }) }

func (n *nodeBackend) leaderPropose(ctx context.Context, op fsm.Op) (*fsm.Result, error) {
	return n.leader().Submit(ctx, op)
}

func (n *nodeBackend) delayReplication(d time.Duration) {
	from, to := n.linkToA()
	n.c.Net.SetDelay(from, to, d, 0)
}

func (n *nodeBackend) loseQuorum() {
	for i := range n.c.Len() {
		n.c.Isolate(i)
	}
}

func (n *nodeBackend) restoreQuorum() {
	for i := range n.c.Len() {
		n.c.Rejoin(i)
	}
	n.c.WaitLeader()
}

func (n *nodeBackend) restart() coord.Cluster {
	n.c.Restart(n.a)
	return n.c.Node(n.a)
}

func (n *nodeBackend) runs() (all []run) {
	for _, r := range n.c.Node(n.a).Runs() {
		all = append(all, run{r.ID, r.Key, r.Token, r.StoppingFor > 0, r.StuckFor > 0, r.Stack})
	}
	return all
}

// env is what a conformance case works with.
type env struct {
	*testing.T
	backend
	a, b    coord.Cluster
	session string // the first session of a, confirmed just before the case starts
}

// conform runs one case against the fake and against real nodes, each in its own bubble.
func conform(t *testing.T, name string, test func(e *env)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		for _, b := range []struct {
			name  string
			start func(*testing.T) backend
		}{{"fake", newFakeBackend}, {"node", newNodeBackend}} {
			t.Run(b.name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					e := &env{T: t, backend: b.start(t)}
					e.a, e.b = e.instances()
					e.sessionOf(e.b)
					e.session = e.sessionOf(e.a)
					time.Sleep(tick)
					e.ok(e.a.Confirm(e.timeout(time.Second), e.session))
					test(e)
				})
			})
		}
	})
}

const (
	tick = 10 * time.Millisecond // polling interval
	// slack allows for the network round trips and timer granularity of real nodes.
	slack = 100 * time.Millisecond
)

func (e *env) timeout(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(e.Context(), d)
	e.Cleanup(cancel)
	return ctx
}

func (e *env) canceled() context.Context {
	ctx, cancel := context.WithCancel(e.Context())
	cancel()
	return ctx
}

func (e *env) ok(err error) {
	e.Helper()
	if err != nil {
		e.Fatal(err)
	}
}

// fails checks that err matches all of want.
func (e *env) fails(what string, err error, want ...error) {
	e.Helper()
	for _, w := range want {
		if !errors.Is(err, w) {
			e.Errorf("%s: error %v does not match %v", what, err, w)
		}
	}
}

func equal[T comparable](e *env, what string, got, want T) {
	e.Helper()
	if got != want {
		e.Errorf("%s = %v, want %v", what, got, want)
	}
}

// within waits at most limit for cond.
func (e *env) within(limit time.Duration, what string, cond func() bool) {
	e.Helper()
	for start := time.Now(); !cond(); time.Sleep(tick) {
		if time.Since(start) > limit {
			e.Fatalf("%s: not within %v", what, limit)
		}
	}
}

// after checks that cond first holds d from now, give or take slack.
func (e *env) after(d time.Duration, what string, cond func() bool) {
	e.Helper()
	start := time.Now()
	e.within(d+slack, what, cond)
	if took := time.Since(start); took < d-slack {
		e.Fatalf("%s: after %v, want %v", what, took, d)
	}
}

// never checks that cond stays false for d.
func (e *env) never(d time.Duration, what string, cond func() bool) {
	e.Helper()
	for start := time.Now(); time.Since(start) < d; time.Sleep(tick) {
		if cond() {
			e.Fatalf("%s: unexpected after %v", what, time.Since(start))
		}
	}
}

func (e *env) sessionOf(c coord.Cluster) string {
	e.Helper()
	id, err := c.Session(e.timeout(5 * time.Second))
	e.ok(err)
	return id
}

// submit submits a command that must be accepted.
func (e *env) submit(c coord.Cluster, op fsm.Op) *fsm.Result {
	e.Helper()
	res, err := c.Submit(e.timeout(5*time.Second), op)
	e.ok(err)
	e.ok(fsm.ResultErr(res))
	return res
}

// operator commits a command at the leader.
func (e *env) operator(op fsm.Op) {
	e.Helper()
	res, err := e.leaderPropose(e.timeout(5*time.Second), op)
	e.ok(err)
	e.ok(fsm.ResultErr(res))
}

// acquire grants key to holder "h" in the first session of a, without claiming it.
func (e *env) acquire(key string) (token uint64) {
	e.Helper()
	return e.submit(e.a, &fsm.Acquire{Key: key, SessionId: e.session, Holder: "h"}).Token
}

// hold claims and acquires key.
func (e *env) hold(key string) (token uint64) {
	e.Helper()
	e.a.Claim(key, "h")
	return e.acquire(key)
}

func (e *env) begin(key string, token uint64) (run uint64) {
	e.Helper()
	run, err := e.a.Begin(e.timeout(time.Second), key, token)
	e.ok(err)
	return run
}

// Conditions for within, after and never.

func closed(c <-chan struct{}) func() bool {
	return func() bool {
		select {
		case <-c:
			return true
		default:
			return false
		}
	}
}

// woken is closed under a name that suits a watch. It consumes the wake-up.
var woken = closed

func not(cond func() bool) func() bool { return func() bool { return !cond() } }

// free reports whether the leader has no lease on key.
func (e *env) free(key string) func() bool {
	return func() bool { _, ok := e.leaderView().Lease(key); return !ok }
}

// sessionGone reports whether the leader has ended the first session of a.
func (e *env) sessionGone() bool {
	_, ok := e.leaderView().Session(e.session)
	return !ok
}

func (e *env) cordoned() bool {
	s, ok := e.a.View().Instance(e.a.InstanceID())
	return ok && s.Cordoned()
}

// executions returns how often the job "job" was recorded, to count applied commands.
func executions(v *fsm.View) uint64 {
	if j, ok := v.Job("job"); ok {
		return j.Total
	}
	return 0
}

func (e *env) record() fsm.Op { return &fsm.RecordJob{Key: "job", InstanceId: e.a.InstanceID()} }
