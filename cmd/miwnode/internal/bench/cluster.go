package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/load"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
	"github.com/miwnode/miwnode/node"
)

// cluster is three nodes in this process, with loopback sockets and real disks.
type cluster struct {
	*bench
	nodes    []*node.Node
	leader   int
	started  time.Time
	root     string // holds the data directories
	addrs    []string
	nodeRuns tasks
	work     tasks // the runners, coordinators and catalogs of a cell
}

// tasks runs functions in the background. The zero value is ready to use.
type tasks struct {
	cancels []context.CancelFunc
	ended   sync.WaitGroup
}

func (t *tasks) start(run func(context.Context) error) {
	ctx, cancel := context.WithCancel(context.Background())
	t.cancels = append(t.cancels, cancel)
	t.ended.Go(func() { _ = run(ctx) })
}

// stop cancels the functions and waits for them to return.
func (t *tasks) stop() {
	for _, cancel := range t.cancels {
		cancel()
	}
	t.ended.Wait()
}

// inProcess returns a measurement that calls measure with a new cluster once that is ready.
func inProcess(measure func(context.Context, *cluster) (load.Row, error)) measurement {
	return func(ctx context.Context, b *bench) (row load.Row, err error) {
		c := &cluster{bench: b, started: time.Now()}
		if c.addrs, err = localcluster.FreeAddrs(3); err != nil {
			return row, err
		}
		if c.root, err = os.MkdirTemp(b.dir, "cluster-"); err != nil {
			return row, err
		}
		defer func() {
			c.work.stop()
			c.nodeRuns.stop()
			err = errors.Join(err, os.RemoveAll(c.root))
		}()
		if err := c.boot(); err != nil {
			return row, err
		}
		if err := c.ready(ctx); err != nil {
			return row, err
		}
		return measure(ctx, c)
	}
}

// boot starts or restarts the nodes without waiting for them.
func (c *cluster) boot() error {
	c.nodes = nil
	for i, addr := range c.addrs {
		n, err := node.New(node.Config{
			DataDir: filepath.Join(c.root, strconv.Itoa(i)), Bind: addr, Join: c.addrs, BootstrapExpect: 3,
			Labels: map[string]string{fsm.CrashHoldLabel: "off"},
		})
		if err != nil {
			return err
		}
		c.nodes = append(c.nodes, n)
		c.nodeRuns.start(n.Run)
	}
	return nil
}

// ready waits until every node is ready and has a session, and records the leader.
func (c *cluster) ready(ctx context.Context) error {
	for _, n := range c.nodes {
		if err := receive(ctx, n.Ready()); err != nil {
			return err
		}
		if _, err := n.Session(ctx); err != nil {
			return err
		}
	}
	for i, n := range c.nodes {
		if n.Status().Role == node.RoleLeader {
			c.leader = i
		}
	}
	return nil
}

func (c *cluster) follower(i int) *node.Node { return c.nodes[(c.leader+1+i)%3] }

// submit applies op through n. A refusal is an error.
func submit(ctx context.Context, n *node.Node, op fsm.Op) error {
	r, err := n.Submit(ctx, op)
	if err != nil {
		return err
	}
	return fsm.ResultErr(r)
}

func drain(ctx context.Context, n *node.Node) error {
	return submit(ctx, n, &fsm.MarkInstance{InstanceId: n.InstanceID(), Mark: fsm.MarkDrain, By: "bench"})
}

func benchStart(ctx context.Context, c *cluster) (load.Row, error) {
	l, err := coord.Acquire(ctx, c.nodes[0], "bench/start")
	if err != nil {
		return load.Row{}, err
	}
	took := time.Since(c.started)
	return load.Row{P50: load.MS(took)}, l.Release(ctx)
}

// benchPairs has each caller acquire and release its own key.
func benchPairs(callers int, at placement) func(context.Context, *cluster) (load.Row, error) {
	return func(ctx context.Context, c *cluster) (load.Row, error) {
		return load.Repeat(ctx, c.duration, callers, func(ctx context.Context, caller int) error {
			l, err := coord.Acquire(ctx, c.nodes[at(c.leader, caller)], "bench/pairs/"+strconv.Itoa(caller))
			if err != nil {
				return err
			}
			return l.Release(ctx)
		})
	}
}

// benchRenewals renews 128 client sessions through the two followers, so that every
// keep-alive is forwarded to the leader and confirmed there.
func benchRenewals(ctx context.Context, c *cluster) (load.Row, error) {
	const callers = 128
	ids := make([]string, callers)
	for i := range ids {
		ids[i] = fmt.Sprintf("%032x", i+1)
		if err := submit(ctx, c.nodes[c.leader], &fsm.OpenSession{SessionId: ids[i], TtlMs: 10_000}); err != nil {
			return load.Row{}, err
		}
	}
	return load.Repeat(ctx, c.duration, callers, func(ctx context.Context, caller int) error {
		_, err := c.follower(caller%2).KeepAlive(ctx, ids[caller])
		return err
	})
}

// benchHandover measures the time from a release on one follower until the replica of the
// other follower shows the grant to its waiter.
func benchHandover(ctx context.Context, c *cluster) (load.Row, error) {
	var gaps []time.Duration
	for i := range 300 {
		from, to := c.follower(i%2), c.follower(1-i%2)
		key := "bench/handover/" + strconv.Itoa(i)
		held, err := coord.Acquire(ctx, from, key)
		if err != nil {
			return load.Row{}, err
		}
		granted, stop := grantSeen(ctx, to, key)
		got := make(chan error, 1)
		var next *coord.Lease
		go func() {
			var err error
			next, err = coord.Acquire(ctx, to, key)
			got <- err
		}()
		if err := waitFor(ctx, to, fsm.QueueTopic(key), func(v *fsm.View) bool { return v.WaiterCount(key) == 1 }); err != nil {
			return load.Row{}, err
		}
		begin := time.Now()
		if err := held.Release(ctx); err != nil {
			return load.Row{}, err
		}
		gaps = append(gaps, (<-granted).Sub(begin))
		stop()
		if err := <-got; err != nil {
			return load.Row{}, err
		}
		if err := next.Release(ctx); err != nil {
			return load.Row{}, err
		}
	}
	return load.Row{P50: load.MS(load.Quantile(gaps, 0.5)), P99: load.MS(load.Quantile(gaps, 0.99))}, nil
}

// grantSeen sends the time at which n's replica shows key as held by n's own instance.
func grantSeen(ctx context.Context, n *node.Node, key string) (at <-chan time.Time, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	seen := make(chan time.Time, 1)
	go func() {
		err := waitFor(ctx, n, fsm.LeaseTopic(key), func(v *fsm.View) bool {
			l, ok := v.Lease(key)
			return ok && l.Who.InstanceID == n.InstanceID()
		})
		if err == nil {
			seen <- time.Now()
		}
	}()
	return seen, cancel
}

// waitFor waits until n's replica satisfies until.
func waitFor(ctx context.Context, n *node.Node, topic string, until func(*fsm.View) bool) error {
	wake, stop := n.Watch(topic)
	defer stop()
	for !until(n.View()) {
		if err := receive(ctx, wake); err != nil {
			return err
		}
	}
	return nil
}

func benchReadsLocal(ctx context.Context, c *cluster) (load.Row, error) {
	n := c.follower(0)
	l, err := coord.Acquire(ctx, n, "bench/reads")
	if err != nil {
		return load.Row{}, err
	}
	defer l.Release(ctx)
	const reads = 1_000_000
	begin := time.Now()
	for range reads {
		if _, ok := n.View().Lease("bench/reads"); !ok {
			return load.Row{}, errors.New("a held lease is missing from the replica")
		}
	}
	took := time.Since(begin)
	return load.Row{Callers: 1, PerS: reads / took.Seconds(), P50: float64(took.Nanoseconds()) / reads / 1e6}, nil
}

func benchReadsLinearizable(ctx context.Context, c *cluster) (load.Row, error) {
	n := c.follower(0)
	return load.Repeat(ctx, c.duration, 1, func(ctx context.Context, _ int) error {
		_, _, err := n.Read(ctx, node.Linearizable)
		return err
	})
}

// benchDrain measures the time to drain a node with 100 runners whose standbys wait on the
// other two nodes.
func benchDrain(ctx context.Context, c *cluster) (load.Row, error) {
	const singletons = 100
	tracker := newRunTracker()
	victim := c.follower(0)
	for _, n := range []*node.Node{victim, c.follower(1), c.nodes[c.leader]} {
		for i := range singletons {
			key := "bench/drain/" + strconv.Itoa(i)
			work := func(ctx context.Context, l *coord.Lease) error { return tracker.run(ctx, key, n, l.Draining()) }
			c.work.start(coord.NewRunner(n, key, work).Run)
		}
		if n == victim {
			if err := tracker.wait(ctx, func(by map[string]int) bool { return by[victim.ID()] == singletons }); err != nil {
				return load.Row{}, err
			}
		}
	}
	queued := func(v *fsm.View) bool {
		for i := range singletons {
			if v.WaiterCount("bench/drain/"+strconv.Itoa(i)) < 2 {
				return false
			}
		}
		return true
	}
	if err := waitFor(ctx, victim, fsm.AllTopic, queued); err != nil {
		return load.Row{}, err
	}
	begin := time.Now()
	if err := drain(ctx, victim); err != nil {
		return load.Row{}, err
	}
	err := tracker.wait(ctx, func(by map[string]int) bool {
		return by[victim.ID()] == 0 && by[c.follower(1).ID()]+by[c.nodes[c.leader].ID()] == singletons
	})
	return load.Row{P50: load.MS(time.Since(begin)), Overlap: tracker.overlaps}, err
}

// runTracker records the start and end of runs, to measure the gaps between the runs of a
// key and to detect overlaps.
type runTracker struct {
	mu       sync.Mutex
	owner    map[string]string    // by key
	by       map[string]int       // number of current runs, by owner
	ended    map[string]time.Time // when the last run ended, by key
	gaps     []time.Duration      // from the end of a run to the next start of the same key
	overlaps int
	changed  chan struct{}
}

func newRunTracker() *runTracker {
	return &runTracker{owner: map[string]string{}, by: map[string]int{}, ended: map[string]time.Time{}, changed: make(chan struct{}, 1)}
}

// begin records the start of a run and returns a function that records its end.
func (s *runTracker) begin(key, owner string) (end func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.owner[key] != "" {
		s.overlaps++
	}
	if ended, before := s.ended[key]; before {
		s.gaps = append(s.gaps, time.Since(ended))
	}
	s.owner[key] = owner
	s.by[owner]++
	syncutil.Notify(s.changed)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.owner[key] == owner {
			s.owner[key] = ""
		}
		s.ended[key] = time.Now()
		s.by[owner]--
		syncutil.Notify(s.changed)
	}
}

// run is the work of a singleton, workload or worker on n. It does nothing until it must stop.
func (s *runTracker) run(ctx context.Context, key string, n *node.Node, draining <-chan struct{}) error {
	defer s.begin(key, n.ID())()
	select {
	case <-draining:
	case <-ctx.Done():
	}
	return nil
}

func (s *runTracker) gapsSoFar() []time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.gaps)
}

// wait blocks until the numbers of runs by owner satisfy until.
func (s *runTracker) wait(ctx context.Context, until func(by map[string]int) bool) error {
	for {
		s.mu.Lock()
		done := until(s.by)
		s.mu.Unlock()
		if done {
			return nil
		}
		if err := receive(ctx, s.changed); err != nil {
			return err
		}
	}
}

// waitForTotal blocks until exactly want runs are in progress.
func (s *runTracker) waitForTotal(ctx context.Context, want int) error {
	return s.wait(ctx, func(by map[string]int) bool {
		sum := 0
		for _, runs := range by {
			sum += runs
		}
		return sum == want
	})
}
