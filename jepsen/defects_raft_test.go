package jepsen_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
	"github.com/miwnode/miwnode/node"
)

// TestDefect_Raft plants bugs in the node's use of raft.
func TestDefect_Raft(t *testing.T) {
	skipIfRaceOrShort(t)
	var (
		d1, d2 = &disks{}, &disks{}
		g      = &gate{}
	)
	for _, d := range []directedCase{
		{name: "a new leader serves before its barrier", defect: "NoBarrier", want: harness.CheckRegister, edit: d1.install, schedule: d1.unheardCommit},
		{name: "acknowledged before the leader's disk has it", defect: "AckBeforeDisk", want: harness.CheckRegister, edit: d2.install, schedule: d2.hangingLeader},
		{name: "commit notice with the state of an earlier term", defect: "FormerNudge", want: harness.CheckHash, edit: g.install, schedule: g.wrongSuffix},
	} {
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			runDirected(t, d)
		})
	}
}

// TestDefect_HeartbeatFastPath lets raft change its term outside its main goroutine
// (hashicorp/raft#695). If that goroutine is delayed after it has won an election,
// it wakes up in its successor's term and appends entries under it. The ordinary
// seeds of TestSim must find that.
func TestDefect_HeartbeatFastPath(t *testing.T) {
	skipIfRaceOrShort(t)
	cfg := singletonsConfig(0, "heartbeat fast path")
	cfg.defect = "HeartbeatFastPath"
	searchSeeds(t, cfg, simFaults(), checkStored)
}

// disks blocks the log writes of chosen nodes.
type disks struct {
	mu    sync.Mutex
	hangs map[string]chan struct{} // by node; a write fails once its channel is closed
	// onWrite is called with the name of each node that begins a log write.
	onWrite atomic.Pointer[func(string)]
}

func (d *disks) install(cfg *simConfig) {
	d.hangs = map[string]chan struct{}{}
	cfg.singletons = nil
	cfg.hooks = func(name string, s *failpoint.Hooks) {
		s.LogStore = func(int) error {
			if f := d.onWrite.Load(); f != nil {
				(*f)(name)
			}
			d.mu.Lock()
			c := d.hangs[name]
			d.mu.Unlock()
			if c == nil {
				return nil
			}
			<-c
			return errDied
		}
	}
}

var errDied = errors.New("the process died in the middle of a write")

func (d *disks) hang(name string) (die func()) {
	c := make(chan struct{})
	d.mu.Lock()
	defer d.mu.Unlock()
	d.hangs[name] = c
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.hangs, name)
		close(c)
	}
}

// scriptedClient makes single recorded calls for a directed schedule, in a bubble.
type scriptedClient struct {
	s   *simCluster
	st  *harness.Stream
	rng *rand.Rand
}

func (s *simCluster) newScriptedClient(name string) *scriptedClient {
	return &scriptedClient{s: s, st: s.r.Stream(name), rng: rand.New(rand.NewPCG(uint64(s.cfg.seed), 0x61736b))}
}

// open opens a session through a node.
func (a *scriptedClient) open(ctx context.Context, via string) string {
	p := a.st.Call(harness.Op{Node: via, Kind: harness.KindOpen})
	id, _, err := a.s.endpoint(via, a.rng).Open(ctx, "asker", 60*time.Second, false)
	a.ends(p, 0, err)
	return id
}

// acquire requests a key and reports whether it was granted.
func (a *scriptedClient) acquire(ctx context.Context, via, key, session string) bool {
	p := a.st.Call(harness.Op{Node: via, Kind: harness.KindAcquire, Key: key})
	token, _, err := a.s.endpoint(via, a.rng).Acquire(ctx, key, session, "asker")
	a.ends(p, token, err)
	return err == nil
}

// read reads the holder of a key.
func (a *scriptedClient) read(ctx context.Context, via, key string) error {
	p := a.st.Call(harness.Op{Node: via, Kind: harness.KindRead, Key: key})
	token, err := a.s.endpoint(via, a.rng).Read(ctx, key)
	a.ends(p, token, err)
	return err
}

func (a *scriptedClient) ends(p *harness.Pending, got uint64, err error) {
	if err != nil {
		p.Uncertain(err.Error())
		return
	}
	p.OK(got)
}

// unheardCommit has a leader acknowledge an entry that a follower has stored but does not know
// to be committed, and then elects that follower. The new leader must not serve reads until
// its first entry commits, which a hung disk delays.
//
//	a is the leader; c is partitioned; b's responses take 100 ms
//	  0 ms  the grant reaches b
//	 50 ms  b stops receiving from a
//	100 ms  a receives b's response, commits and acknowledges
//	 later  a is isolated; c returns and votes for b, but its disk hangs
func (d *disks) unheardCommit(t *testing.T, s *simCluster) {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	a := s.leads("")
	b, c := s.others(a)[0], s.others(a)[1]
	client := s.newScriptedClient("c1")
	session := client.open(ctx, a)
	time.Sleep(time.Second)

	healed := s.r.Fault("cut", []string{a, b, c}, a+" is cut off from "+c+", then from all")
	s.net.Isolate(c)
	s.net.SetDelay(b, a, 100*time.Millisecond, 0)
	// The grant may have to wait for b's response to an earlier request.
	d.onWrite.Store(new(func(name string) {
		if name == b {
			d.onWrite.Store(nil)
			time.AfterFunc(50*time.Millisecond, func() { s.net.CutOneWay(a, b) })
		}
	}))
	if !client.acquire(ctx, a, "raw1", session) {
		t.Errorf("%s did not grant the key", a)
	}
	s.net.Isolate(a)
	die := d.hang(c)
	s.net.Rejoin(c)
	for range 400 {
		if s.leaderAmong([]string{b}) != "" {
			break
		}
		time.Sleep(5 * time.Millisecond)
	}
	rctx, stop := context.WithTimeout(ctx, time.Second)
	err := client.read(rctx, b, "raw1")
	stop()
	s.r.Notef(b, "is the leader; read result: %v", err)
	go s.Crash(c)
	time.Sleep(100 * time.Millisecond)
	die()
	time.Sleep(5 * time.Second)
	s.mend()
	healed()
	time.Sleep(5 * time.Second)
	if err := client.read(ctx, b, "raw1"); err != nil {
		t.Errorf("read at the end: %v", err)
	}
}

// hangingLeader has one follower store an entry while the leader's disk hangs. The leader then
// dies and that follower is isolated, so no reachable node has the entry.
func (d *disks) hangingLeader(t *testing.T, s *simCluster) {
	ctx, cancel := context.WithTimeout(t.Context(), 40*time.Second)
	defer cancel()
	a := s.leads("")
	b, c := s.others(a)[0], s.others(a)[1]
	client := s.newScriptedClient("c1")
	session := client.open(ctx, a)
	time.Sleep(time.Second)

	healed := s.r.Fault("slow-disk", []string{a, b, c}, "the disk of "+a+" hangs; then it dies, and "+b+" with it")
	s.net.Isolate(c)
	die := d.hang(a)
	actx, stop := context.WithTimeout(ctx, time.Second)
	answered := client.acquire(actx, a, "raw1", session)
	stop()
	s.r.Notef(a, "disk hangs; acquire succeeded: %v", answered)
	go s.Crash(a)
	s.net.Isolate(b)
	time.Sleep(100 * time.Millisecond)
	die()
	time.Sleep(5 * time.Second)
	s.net.Rejoin(c)
	if err := s.Start(a, false); err != nil {
		t.Error(err)
	}
	for s.leaderAmong([]string{a, c}) == "" && ctx.Err() == nil {
		time.Sleep(20 * time.Millisecond)
	}
	if err := client.read(ctx, c, "raw1"); err != nil {
		t.Errorf("read: %v", err)
	}
	s.net.Rejoin(b)
	healed()
}

// gate blocks a newly elected leader before it sends the first entry of its term.
type gate struct {
	held atomic.Pointer[heldLeader]
}

type heldLeader struct {
	sim     *simCluster
	name    string
	reached chan struct{}
	until   chan struct{}
	once    sync.Once
}

func (g *gate) install(cfg *simConfig) {
	cfg.nodes, cfg.rates = 5, []float64{1, 1, 1, 1, 1}
	// No session may expire, because the schedule depends on the number of log entries.
	cfg.timing.SessionTTL, cfg.timing.Margin = 20*time.Second, 2*time.Second
	cfg.singletons = nil
	cfg.hooks = func(name string, hooks *failpoint.Hooks) {
		hooks.Dispatch = func() {
			h := g.held.Load()
			if h == nil || h.name != name {
				return
			}
			if p := h.sim.processOf(name); p == nil || p.n.Status().Role != node.RoleLeader {
				return
			}
			h.once.Do(func() { close(h.reached) })
			<-h.until
		}
	}
}

// elect cuts all links except those of a, so that only a can win. It returns once a has won
// and before a sends its first entry. pass unblocks a.
func (g *gate) elect(t *testing.T, s *simCluster, a string) (pass func()) {
	h := &heldLeader{sim: s, name: a, reached: make(chan struct{}), until: make(chan struct{})}
	g.held.Store(h)
	s.star(a)
	limit := time.NewTimer(20 * time.Second)
	defer limit.Stop()
	select {
	case <-h.reached:
	case <-limit.C:
		t.Errorf("%s was not elected", a)
	}
	g.held.Store(nil)
	return func() { close(h.until) }
}

// star cuts all links except those of a.
func (s *simCluster) star(a string) {
	s.net.HealAll()
	others := s.others(a)
	for i, x := range others {
		for _, y := range others[i+1:] {
			s.net.Cut(x, y)
		}
	}
}

// apart partitions the nodes from all others.
func (s *simCluster) apart(nodes ...string) {
	for _, x := range nodes {
		for _, y := range s.others(nodes...) {
			s.net.Cut(x, y)
		}
	}
}

// wrongSuffix leaves a follower with entries from a term that was overwritten, and then
// re-elects the leader of that term:
//
//	a is elected three times, and each time reaches only c
//	the others elect a leader; a follows it and loses its entries, c keeps them
//	a leads again, and commits less than c acknowledged in the earlier term
func (g *gate) wrongSuffix(t *testing.T, s *simCluster) {
	first := s.leads("")
	a, c := s.others(first)[0], s.others(first)[1]
	rest := s.others(a, c)
	time.Sleep(2 * time.Second)
	healed := s.r.Fault("cut", slices.Clone(s.names), "only "+a+" can be elected, and it reaches only "+c)
	for range 3 {
		pass := g.elect(t, s, a)
		s.apart(a, c)
		pass()
		for range 100 { // until a steps down for lack of a majority; c keeps a's entries
			time.Sleep(10 * time.Millisecond)
			if s.processOf(a).n.Status().Role != node.RoleLeader {
				break
			}
		}
	}
	s.net.HealAll()
	s.apart(a)
	s.apart(c)
	s.r.Notef("", "only %v are connected", rest)
	var second string
	for range 500 {
		if second = s.leaderAmong(rest); second != "" {
			break
		}
		time.Sleep(10 * time.Millisecond)
	}
	if second == "" {
		t.Errorf("none of %v is the leader", rest)
		return
	}
	time.Sleep(20 * time.Millisecond) // its first entries are committed
	for _, x := range rest {
		s.net.Heal(a, x)
	}
	for range 1000 {
		if s.processOf(a).n.View().Revision() >= s.processOf(second).n.View().Revision() && s.processOf(a).n.Status().LeaderID == second {
			break
		}
		time.Sleep(10 * time.Millisecond)
	}
	s.r.Notef(a, "follows %s: revision %d", second, s.processOf(a).n.View().Revision())
	s.net.Heal(a, c)
	s.net.SetDelay(a, c, 50*time.Millisecond, 0)
	s.net.SetDelay(c, a, 50*time.Millisecond, 0)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	if err := s.processOf(second).n.StepDown(ctx, a); err != nil {
		t.Errorf("hand over to %s: %v", a, err)
	}
	time.Sleep(2 * time.Second)
	s.net.HealAll()
	healed()
}
