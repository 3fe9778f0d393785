package main

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"io/fs"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
	"runtime/debug"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/client"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/internal/testing/soak"
	"github.com/miwnode/miwnode/internal/wire"
	"github.com/miwnode/miwnode/node"
)

var (
	soakLeases = flag.Int("leases", 100_000, "leases in TestSoak_ManyLeases")
	soakLarge  = flag.Int("large", 50_000, "how many of those leases the session that expires holds")
	soakChurn  = flag.Duration("churn", 2*time.Minute, "duration of each case of TestSoak_DiskLevelsOff")
	soakHeaps  = flag.String("heapdir", "", "absolute path of a directory for heap profiles of the nodes in TestSoak_ManyLeases")
)

// heapEnv makes a node log its live heap on SIGUSR2. Unless it is empty, it names a directory for
// a heap profile.
const heapEnv = "TEST_REPORT_HEAP"

func init() {
	dir, ok := os.LookupEnv(heapEnv)
	if !ok || !slices.Contains(os.Args, "start") {
		return
	}
	requests := make(chan os.Signal, 1)
	signal.Notify(requests, syscall.SIGUSR2)
	go func() {
		for range requests {
			runtime.GC()
			var m runtime.MemStats
			runtime.ReadMemStats(&m)
			if dir != "" {
				if f, err := os.CreateTemp(dir, "heap-"+time.Now().Format("150405")+"-"); err == nil {
					_ = pprof.WriteHeapProfile(f)
					f.Close()
				}
			}
			fmt.Fprintf(os.Stderr, "live heap: %d\n", m.HeapAlloc)
		}
	}()
}

var liveHeapLine = regexp.MustCompile(`live heap: (\d+)\n`)

// memory describes the node's memory, in total and for each of its leases.
func (n *nodeProcess) memory(leases int) string {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.cmd.Process.Pid))
	if err != nil {
		n.t.Fatal(err)
	}
	bytes := func(field string) (kB int) {
		_, rest, _ := strings.Cut(string(status), field+":")
		_, _ = fmt.Sscan(rest, &kB)
		return kB << 10
	}
	reports := func() [][]string { return liveHeapLine.FindAllStringSubmatch(n.text(), -1) }
	before := len(reports())
	n.signal(syscall.SIGUSR2)
	eventually(n.t, "the node reports its heap", func() bool { return len(reports()) > before })
	heap, _ := strconv.Atoi(reports()[before][1])
	return fmt.Sprintf("%s: live heap %d MB (%d B per lease), resident %d MB (%d B per lease; %d MB of it mapped files), peak %d MB",
		id(n), heap/1e6, heap/leases, bytes("VmRSS")/1e6, bytes("VmRSS")/leases, bytes("RssFile")/1e6, bytes("VmHWM")/1e6)
}

func (n *nodeProcess) socket() string { return filepath.Join(n.dir, api.SocketName) }

// pooledClient returns a client that keeps a connection for each of many callers.
func (n *nodeProcess) pooledClient() *apiclient.Client {
	c, err := apiclient.New(n.socket(), "")
	if err != nil {
		n.t.Fatal(err)
	}
	c.HTTP.Transport.(*http.Transport).MaxIdleConnsPerHost = 1024
	n.t.Cleanup(c.HTTP.CloseIdleConnections)
	return c
}

// newestSnapshot returns the index and size of the node's newest snapshot, and how long it took
// to write. Raft names the directory TERM-INDEX-MILLISECONDS when it begins.
func (n *nodeProcess) newestSnapshot() (index uint64, size int64, took time.Duration) {
	dirs, _ := filepath.Glob(filepath.Join(n.dir, "snapshots", "*[0-9]"))
	for _, dir := range dirs {
		var term, i uint64
		var began int64
		_, _ = fmt.Sscanf(filepath.Base(dir), "%d-%d-%d", &term, &i, &began)
		state, err := os.Stat(filepath.Join(dir, "state.bin"))
		meta, metaErr := os.Stat(filepath.Join(dir, "meta.json"))
		if err == nil && metaErr == nil && i > index {
			index, size, took = i, state.Size(), meta.ModTime().Sub(time.UnixMilli(began))
		}
	}
	return index, size, took
}

// longest keeps the largest of the durations that it is given.
type longest struct {
	mu sync.Mutex
	d  time.Duration
}

func (l *longest) since(began time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.d = max(l.d, time.Since(began))
}

func (l *longest) take() (d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	d, l.d = l.d, 0
	return d.Round(time.Millisecond)
}

// loadedCluster is three nodes with the default timing, whose clients record their longest waits.
type loadedCluster struct {
	t        *testing.T
	nodes    []*nodeProcess
	clients  []*apiclient.Client
	stops    []func()
	sessions int // opened so far

	write, keepAlive longest
	writes           atomic.Int64
}

func startLoadedCluster(t *testing.T, c *commandLine) *loadedCluster {
	lc := &loadedCluster{t: t, nodes: c.startCluster(3, "--voters", "3")}
	for _, n := range lc.nodes {
		lc.clients = append(lc.clients, n.pooledClient())
	}
	return lc
}

// background calls f repeatedly, with a pause in between, until stop or stopClients is called.
func (lc *loadedCluster) background(pause time.Duration, f func()) (stop func()) {
	quit := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			f()
			select {
			case <-quit:
				return
			case <-time.After(pause):
			}
		}
	})
	stop = sync.OnceFunc(func() { close(quit); wg.Wait() })
	lc.stops = append(lc.stops, stop)
	return stop
}

// stopClients must be deferred, because cleanups would stop restarted nodes first.
func (lc *loadedCluster) stopClients() {
	var wg sync.WaitGroup
	for _, stop := range lc.stops {
		wg.Go(stop)
	}
	wg.Wait()
}

func (lc *loadedCluster) post(c *apiclient.Client, path string, body, out any) bool {
	_, err := c.Do(context.Background(), apiclient.Request{Method: "POST", Path: path, Body: body}, out)
	if err != nil {
		lc.t.Errorf("POST %s: %v", path, err)
	}
	return err == nil
}

// session opens a session and renews it every 2s until abandon is called. The test fails if a
// holder would have had to stop its work.
func (lc *loadedCluster) session(via int) (id string, abandon func()) {
	const stopBudget = time.Second
	var s wire.Session
	confirmed := time.Now()
	if !lc.post(lc.clients[via], "/v1/sessions", wire.OpenSessionRequest{TTL: wire.Duration(10 * time.Second), Name: "soak"}, &s) {
		lc.t.FailNow()
	}
	var known uint64
	number := lc.sessions
	lc.sessions++
	return s.SessionID, lc.background(2*time.Second, func() {
		defer lc.keepAlive.since(time.Now())
		ctx, cancel := context.WithDeadline(context.Background(), confirmed.Add(time.Duration(s.TrustedFor)-stopBudget))
		defer cancel()
		req := apiclient.Request{Method: "POST", Path: "/v1/sessions/" + s.SessionID + "/keepalive", LeasesRevision: fmt.Sprint(known)}
		r := lc.renew(ctx, req, via)
		if r.err != nil {
			lc.t.Errorf("session %d was not renewed for %v: %v", number, time.Since(confirmed), r.err)
			confirmed = time.Now()
			return
		}
		confirmed, via, known = r.sent, r.via, r.LeasesRevision
	})
}

// renewal is the result of a keep-alive.
type renewal struct {
	LeasesRevision uint64 `json:"leases_revision"`

	via  int
	sent time.Time
	err  error
}

// renew sends a keep-alive until one succeeds or ctx is done. Like package client, it also tries
// the next node after 500ms without a response.
func (lc *loadedCluster) renew(ctx context.Context, req apiclient.Request, via int) renewal {
	results, busy := make(chan renewal, len(lc.clients)), map[int]bool{}
	var last error
	for next := time.After(0); ; {
		select {
		case <-next:
			if r := (renewal{via: via, sent: time.Now()}); !busy[via] {
				busy[via] = true
				go func() {
					_, r.err = lc.clients[r.via].Do(ctx, req, &r)
					results <- r
				}()
			}
			via, next = (via+1)%len(lc.clients), time.After(500*time.Millisecond)
		case r := <-results:
			if r.err == nil {
				return r
			}
			busy[r.via], last, next = false, r.err, time.After(10*time.Millisecond)
		case <-ctx.Done():
			return renewal{err: cmp.Or(last, ctx.Err())}
		}
	}
}

// probe holds one lease through package client, and keeps acquiring and releasing another.
func (lc *loadedCluster) probe() *client.Lease {
	cfg := client.Config{Logger: slog.New(slog.DiscardHandler)}
	for _, n := range lc.nodes {
		cfg.Addrs = append(cfg.Addrs, n.socket())
	}
	c, err := client.New(cfg)
	if err != nil {
		lc.t.Fatal(err)
	}
	held, err := c.Acquire(lc.t.Context(), "probe/held")
	if err != nil {
		lc.t.Fatal(err)
	}
	stop := lc.background(10*time.Millisecond, func() {
		defer lc.writes.Add(1)
		defer lc.write.since(time.Now())
		ctx, cancel := context.WithTimeout(context.Background(), limit)
		defer cancel()
		l, err := c.Acquire(ctx, "probe/write")
		if err == nil {
			err = l.Release(ctx)
		}
		if err != nil {
			lc.t.Errorf("probe: %v", err)
		}
	})
	lc.stops = append(lc.stops, func() { stop(); _ = held.Release(context.Background()); _ = c.Close() })
	return held
}

// phase runs f and reports the longest waits from its start until 2s after its end, by when
// every session has sent a keep-alive.
func (lc *loadedCluster) phase(name string, f func()) {
	began := time.Now()
	f()
	took := time.Since(began).Round(10 * time.Millisecond)
	writes := lc.writes.Load()
	<-time.After(2 * time.Second)
	eventually(lc.t, "the probe writes", func() bool { return lc.writes.Load() > writes })
	lc.t.Logf("%-18s took %-8v longest acquire and release %-8v longest keep-alive %v", name, took, lc.write.take(), lc.keepAlive.take())
	if lc.t.Failed() {
		lc.t.FailNow()
	}
}

// inParallel calls f for 0 to n-1, until it returns false.
func inParallel(callers, n int, f func(i int) bool) {
	var next atomic.Int64
	var wg sync.WaitGroup
	for range callers {
		wg.Go(func() {
			for i := int(next.Add(1)) - 1; i < n && f(i); i = int(next.Add(1)) - 1 {
			}
		})
	}
	wg.Wait()
}

func (lc *loadedCluster) joinAddr() string {
	args := lc.nodes[0].args
	return args[slices.Index(args, "--bind")+1]
}

// throughLearner calls f with a learner in this process, which then leaves the cluster. It
// proposes several times faster than HTTP clients, and so also makes larger entries.
func (lc *loadedCluster) throughLearner(dir string, f func(*node.Node)) {
	n, err := node.New(node.Config{
		DataDir: dir, Bind: localcluster.PrivateHost() + ":20001", Join: []string{lc.joinAddr()}, Voters: 3, Ephemeral: true, BootstrapGrantDelay: -1,
		Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		lc.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(lc.t.Context())
	done := make(chan error, 1)
	go func() { done <- n.Run(ctx) }()
	select {
	case <-n.Ready():
		f(n)
	case <-time.After(limit):
		lc.t.Error("the learner is not ready")
	}
	cancel()
	if err := <-done; err != nil {
		lc.t.Error(err)
	}
}

func (lc *loadedCluster) propose(n *node.Node, op fsm.Op) (token uint64, ok bool) {
	ctx, cancel := context.WithTimeout(lc.t.Context(), limit)
	defer cancel()
	res, err := n.Propose(ctx, op)
	if err == nil {
		err = fsm.ResultErr(res)
	}
	if err != nil {
		lc.t.Errorf("%T: %v", op, err)
	}
	return res.GetToken(), err == nil
}

func (lc *loadedCluster) leaderIndex() int { return slices.Index(lc.nodes, leader(lc.t, lc.nodes)) }

// restart stops node i with the signal, starts it again and waits until it has caught up.
func (lc *loadedCluster) restart(i int, sig syscall.Signal) {
	n := lc.nodes[i]
	lc.keptItsSession(n)
	n.signal(sig)
	<-n.done
	n.again()
	lc.caughtUp(n)
}

func (lc *loadedCluster) caughtUp(n *nodeProcess) {
	n.ready()
	n.get("/v1/status?consistency=linearizable&timeout=10s", nil)
}

func (lc *loadedCluster) keptItsSession(n *nodeProcess) {
	if opened := strings.Count(n.text(), "session opened"); opened != 1 {
		lc.t.Errorf("%s has opened %d sessions, want 1", id(n), opened)
	}
}

func soakKey(i int) string { return fmt.Sprintf("workloads/shard-%08d", i) }

// verify checks that n has exactly the leases from index first on, under their tokens.
func (lc *loadedCluster) verify(n *nodeProcess, tokens []uint64, first int) {
	i := first
	for after := ""; ; {
		var page struct {
			Leases []struct {
				Key, State string
				Token      uint64
			}
			Next string
		}
		n.get("/v1/leases?consistency=linearizable&limit=10000&prefix=workloads/"+after, &page)
		for _, l := range page.Leases {
			if i == len(tokens) || l.Key != soakKey(i) || l.Token != tokens[i] || l.State != "held" {
				lc.t.Fatalf("%s has %+v in place of lease %d", id(n), l, i)
			}
			i++
		}
		if after = "&after=" + page.Next; page.Next == "" {
			break
		}
	}
	if i != len(tokens) {
		lc.t.Fatalf("%s lacks the leases from %d on", id(n), i)
	}
}

// Three nodes keep every lease through a snapshot, restarts, a crash, a new node's catch-up and
// the expiry of a large session. Run it with -v for the figures:
//
//	MIW_SOAK=1 go test ./cmd/miwnode -run Soak_ManyLeases -v -timeout 30m -leases 1000000
func TestSoak_ManyLeases(t *testing.T) {
	if !soak.Enabled() {
		t.Skip("takes minutes; runs with MIW_SOAK=1")
	}
	const smallSessions, probeLeases = 30, 2
	c := newCLI(t).with(heapEnv + "=" + *soakHeaps)
	lc := startLoadedCluster(t, c)
	defer lc.stopClients()
	held := lc.probe()
	tokens := make([]uint64, *soakLeases-probeLeases)
	large := min(*soakLarge, len(tokens))
	largeSession, abandon := lc.session(0)
	var sessions []string
	for i := range smallSessions {
		s, _ := lc.session(i % 3)
		sessions = append(sessions, s)
		<-time.After(2 * time.Second / smallSessions) // spreads the keep-alives over their interval
	}

	lc.phase("acquire", func() {
		lc.throughLearner(c.path("loader"), func(n *node.Node) {
			inParallel(2048, len(tokens), func(i int) bool {
				op := &fsm.Acquire{Key: soakKey(i), SessionId: largeSession, Holder: "runner"}
				if i >= large {
					op.SessionId = sessions[(i-large)*smallSessions/(len(tokens)-large)]
				}
				var ok bool
				tokens[i], ok = lc.propose(n, op)
				return ok
			})
		})
	})
	debug.FreeOSMemory() // the learner's replica
	lead := lc.leaderIndex()
	var filled wire.Status
	lc.nodes[lead].get("/v1/status", &filled)
	lc.phase("steady", func() {})
	for _, n := range lc.nodes {
		t.Log(n.memory(*soakLeases))
	}
	lc.phase("snapshot", func() {
		// Large entries that leave little behind make a snapshot due soon.
		turn := 0
		stop := lc.background(0, func() { turn++; lc.putLargeGroup(lead, turn) })
		defer stop()
		for _, n := range lc.nodes {
			eventually(t, "a snapshot has all leases", func() bool { index, _, _ := n.newestSnapshot(); return index >= filled.Revision })
			_, size, took := n.newestSnapshot()
			t.Logf("%s: snapshot of %d MB in %v", id(n), size/1e6, took.Round(time.Millisecond))
		}
	})
	lc.phase("restart follower", func() { lc.restart((lc.leaderIndex()+1)%3, syscall.SIGTERM) })
	lc.phase("restart leader", func() { lc.restart(lc.leaderIndex(), syscall.SIGTERM) })
	lc.phase("kill leader", func() { lc.restart(lc.leaderIndex(), syscall.SIGKILL) })
	var fourth *nodeProcess
	lc.phase("fourth node", func() {
		fourth = c.launchNode("n4", "--bind", localcluster.PrivateHost()+":20001", "--join", lc.joinAddr(), "--voters", "3")
		lc.caughtUp(fourth)
	})
	t.Log(fourth.memory(*soakLeases))
	lc.phase("list all", func() { lc.verify(fourth, tokens, 0) })
	lc.phase("expire a session", func() {
		abandon()
		eventually(t, "the session has expired", func() bool { _, token := fourth.holder(soakKey(0)); return token == 0 })
	})
	for _, n := range append(lc.nodes, fourth) {
		lc.verify(n, tokens, large)
		lc.keptItsSession(n)
	}
	t.Log(fourth.memory(max(1, *soakLeases-large)))
	if !held.Valid() {
		t.Errorf("the probe lost its lease: %v", context.Cause(held.Context()))
	}
}

// putLargeGroup replaces the workloads of a group, which writes about 1 MB to the log.
func (lc *loadedCluster) putLargeGroup(via, turn int) {
	var req wire.PutGroupRequest
	for i := range 1000 {
		req.Workloads = append(req.Workloads, wire.WorkloadRequest{Key: fmt.Sprint("w", i), Labels: map[string]string{"l": fmt.Sprintf("%01000d", turn)}})
	}
	if _, err := lc.clients[via].Do(context.Background(), apiclient.Request{Method: "PUT", Path: "/v1/groups/large", Body: req}, nil); err != nil {
		lc.t.Errorf("put a group: %v", err)
	}
}

// diskUse returns the size of the files in the node's data directory.
func (n *nodeProcess) diskUse() (total int64) {
	_ = filepath.WalkDir(n.dir, func(_ string, d fs.DirEntry, err error) error {
		if err == nil {
			if info, err := d.Info(); err == nil {
				total += info.Size()
			}
		}
		return nil // snapshots come and go
	})
	return total
}

// The data directories stop growing while the state keeps changing.
func TestSoak_DiskLevelsOff(t *testing.T) {
	if !soak.Enabled() {
		t.Skip("takes minutes; runs with MIW_SOAK=1")
	}
	for _, load := range []struct {
		name              string
		callers, keyBytes int
	}{{"small", 4, 20}, {"large", 2048, fsm.MaxKeyBytes}} {
		t.Run(load.name, func(t *testing.T) {
			c := newCLI(t)
			lc := startLoadedCluster(t, c)
			lc.throughLearner(c.path("loader"), func(n *node.Node) {
				defer lc.stopClients()
				session, _ := lc.session(0)
				for i := range load.callers {
					key := fmt.Sprintf("%0*d", load.keyBytes, i)
					lc.background(0, func() {
						defer lc.writes.Add(1)
						defer lc.write.since(time.Now())
						if token, ok := lc.propose(n, &fsm.Acquire{Key: key, SessionId: session, Holder: key}); ok {
							lc.propose(n, &fsm.Release{Key: key, SessionId: session, Token: token})
						}
					})
				}
				lc.diskLevelsOff()
			})
		})
	}
}

// diskLevelsOff watches the data directories for the time of the flag -churn.
func (lc *loadedCluster) diskLevelsOff() {
	var peaks [6]int64 // in MB, of the largest directory, for each sixth of the run
	snapshots := map[uint64]bool{}
	for i := range peaks {
		for end := time.Now().Add(*soakChurn / 6); time.Now().Before(end); <-time.After(50 * time.Millisecond) {
			for _, n := range lc.nodes {
				peaks[i] = max(peaks[i], n.diskUse()/1e6)
			}
			if index, _, _ := lc.nodes[0].newestSnapshot(); index > 0 {
				snapshots[index] = true
			}
		}
	}
	var s wire.Status
	lc.nodes[0].get("/v1/status", &s)
	lc.t.Logf("peaks %v MB over %d pairs, %d entries and %d snapshots; longest acquire and release %v, longest keep-alive %v",
		peaks, lc.writes.Load(), s.Revision, len(snapshots), lc.write.take(), lc.keepAlive.take())
	if len(snapshots) < 4 {
		lc.t.Errorf("%d snapshots are too few to tell; on a slow machine, raise -churn", len(snapshots))
	}
	// Steady growth would add a half in the last third.
	if before, last := slices.Max(peaks[:4]), slices.Max(peaks[4:]); last > before*5/4 {
		lc.t.Errorf("disk use grew from %d MB to %d MB in the last third of the run", before, last)
	}
}
