package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/fsm"
)

// Three nodes of the last release are upgraded one at a time under load. Every
// node leads in every mix of versions. A fourth voter keeps the cluster above
// --min-voters, where only the old members prevent a demotion.
func TestProcess_RollingUpgrade(t *testing.T) {
	t.Parallel()
	d := newDeployment(t, "--renew-interval", "200ms")
	d.binary = buildRelease(t)
	d.begin()
	d.binary = ""
	old := d.replicas
	extra := d.add(1)[0]
	all := d.replicas
	d.awaitVoters(all)
	for _, n := range []*nodeProcess{old[0], extra} { // this exec, against either release
		extra.cli.run("exec", "--data-dir", n.dir, "--key", "k", "--min-hold", "1m", "--", "true").ends(1).complains("--min-hold", "upgrade every node")
	}
	awaitReports(t, extra, extra)
	keepsVoters := func(when string) {
		t.Helper()
		for _, p := range d.replicas {
			if voters := p.voters(); !slices.Equal(voters, ids(all)) {
				t.Fatalf("%s: %s sees the voters %v, want %v", when, id(p), voters, ids(all))
			}
		}
	}

	for i, n := range old {
		if i == len(old)-1 { // one old member is enough, also under a new leader
			makeLeader(t, old[0], all)
			extra.cli.run("leave").ends(1).complains("wrong state", "version")
			d.stop(syscall.SIGTERM, extra)()
			d.writer.awaitCount(200) // 4 s: long enough to count as unreachable
			keepsVoters("with a new node stopped")
			d.restart(extra)
		}
		makeLeader(t, n, all)
		d.stop(syscall.SIGTERM, n)()
		d.writer.awaitWrites()
		keepsVoters("with an old node stopped")
		n.cli.binary = ""
		d.restart(n)
		for _, next := range old {
			makeLeader(t, next, all)
			d.writer.awaitWrites()
			for _, o := range all {
				o.ready() // not continuously: a node is unready while the leader changes
				o.get("/healthz", nil)
			}
		}
		keepsVoters("after an upgrade")
		d.awaitWork()
	}

	awaitReports(t, old[0], all...)
	extra.cli.run("leave").ends(0)
	extra.ends(0)
	d.route(old)
	d.roll(3, 1, syscall.SIGTERM)
	d.awaitVoters(d.replicas)
	d.verify()
}

// awaitReports waits until n lists a lag and a release for exactly the upgraded members.
func awaitReports(t *testing.T, n *nodeProcess, upgraded ...*nodeProcess) {
	t.Helper()
	eventually(t, id(n)+" has the reports of the upgraded members", func() bool {
		var resp api.Members
		n.get("/v1/members", &resp)
		for _, m := range resp.Members {
			if want := slices.Contains(ids(upgraded), m.NodeID); (m.Lag != nil) != want || (m.Release != "") != want {
				return false
			}
		}
		return len(resp.Members) >= len(upgraded)
	})
}

// buildRelease builds the commit in .ci/release and returns the binary's path.
func buildRelease(t *testing.T) string {
	t.Helper()
	b, err := os.ReadFile("../../.ci/release")
	if err != nil {
		t.Fatal(err)
	}
	release, dir := strings.TrimSpace(string(b)), t.TempDir()
	if err := exec.Command("git", "cat-file", "-e", release).Run(); err != nil {
		t.Skipf("needs a git clone with commit %s: %v", release, err) // in CI, "make api" has failed by now
	}
	archive, binary := filepath.Join(dir, "src.tar"), filepath.Join(dir, "miwnode")
	for _, args := range [][]string{
		{"git", "-C", "../..", "archive", "-o", archive, release},
		{"tar", "-xf", archive, "-C", dir},
		{"go", "build", "-C", dir, "-buildvcs=false", "-o", binary, "./cmd/miwnode"},
	} {
		if out, err := exec.CommandContext(t.Context(), args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
	}
	return binary
}

// makeLeader transfers leadership until all nodes follow n.
func makeLeader(t *testing.T, n *nodeProcess, nodes []*nodeProcess) {
	t.Helper()
	c := n.client()
	eventually(t, id(n)+" leads", func() bool {
		// Refused if n leads already or an election is under way.
		_, _ = c.Do(t.Context(), api.Request{Method: "POST", Path: "/v1/raft/step-down", Body: api.StepDownRequest{To: id(n)}}, nil)
		for _, o := range nodes {
			var s api.Status
			if o.get("/v1/status", &s); s.LeaderID != id(n) {
				return false
			}
		}
		return true
	})
}

// fencedWriter holds the lease "held" and records jobs under its token,
// through each node in turn.
type fencedWriter struct {
	t       testing.TB
	clients atomic.Pointer[[]*api.Client]
	calls   int
	session api.Session
	lease   api.Acquired
	writes  atomic.Uint64 // acknowledged
	slowest time.Duration // of the writes, retries included; read it after stop
}

func newFencedWriter(t testing.TB, nodes []*nodeProcess) *fencedWriter {
	t.Helper()
	w := &fencedWriter{t: t}
	w.use(nodes)
	if err := w.post("/v1/sessions", "open", api.OpenSessionRequest{TTL: api.Duration(30 * time.Second)}, &w.session); err != nil {
		t.Fatal(err)
	}
	if err := w.post("/v1/leases/acquire", "acquire", api.AcquireRequest{Key: "held", SessionID: w.session.SessionID}, &w.lease); err != nil {
		t.Fatal(err)
	}
	return w
}

// use sends further requests to these nodes.
func (w *fencedWriter) use(nodes []*nodeProcess) {
	var clients []*api.Client
	for _, n := range nodes {
		clients = append(clients, n.client())
	}
	w.clients.Store(&clients)
}

// start writes in the background. stop waits for the write in progress.
func (w *fencedWriter) start() (stop func()) {
	var stopping atomic.Bool
	var wg sync.WaitGroup
	wg.Go(func() {
		for tick := time.Tick(20 * time.Millisecond); !stopping.Load(); <-tick {
			began := time.Now()
			if err := w.write(); err != nil {
				if w.t.Context().Err() == nil { // else the test has failed already
					w.t.Errorf("after %d writes: %v", w.writes.Load(), err)
				}
				return
			}
			w.slowest = max(w.slowest, time.Since(began))
		}
	})
	return func() {
		stopping.Store(true)
		wg.Wait()
	}
}

// write renews the lease and records one job, which must count exactly once.
func (w *fencedWriter) write() error {
	var alive api.KeptAlive
	if err := w.post("/v1/sessions/"+w.session.SessionID+"/keepalive", "", nil, &alive); err != nil {
		return err
	}
	if len(alive.Leases) != 1 || alive.Leases[0].Token != w.lease.Token {
		return fmt.Errorf("the session holds %+v, want token %d", alive.Leases, w.lease.Token)
	}
	next := w.writes.Load() + 1
	var job api.JobRecorded
	if err := w.post("/v1/jobs/record", fmt.Sprint("write-", next), api.RecordJobRequest{Key: "held", Token: w.lease.Token}, &job); err != nil {
		return err
	}
	if job.Total != next {
		return fmt.Errorf("the job's total is %d, want %d", job.Total, next)
	}
	w.writes.Store(next)
	return nil
}

// post retries on the next node for as long as the error is temporary.
func (w *fencedWriter) post(path, idempotencyKey string, body, out any) error {
	ctx, cancel := context.WithTimeout(w.t.Context(), limit)
	defer cancel()
	req := api.Request{Method: "POST", Path: path, Query: url.Values{"timeout": {"2s"}}, Body: body, IdempotencyKey: idempotencyKey}
	for tick := time.Tick(5 * time.Millisecond); ; <-tick {
		w.calls++
		clients := *w.clients.Load()
		_, err := clients[w.calls%len(clients)].Do(ctx, req, out)
		_, down := errors.AsType[*api.UnreachableError](err)
		temporary := down || slices.Contains([]fsm.Code{fsm.CodeNoQuorum, fsm.CodeNotReady, fsm.CodeUncertain, fsm.CodeClosing}, fsm.CodeOf(err))
		if !temporary || ctx.Err() != nil {
			return err
		}
	}
}

// awaitWrites waits for enough writes to span several of the nodes' keep-alives.
func (w *fencedWriter) awaitWrites() {
	w.t.Helper()
	w.awaitCount(50)
}

// awaitCount waits for n more writes, which are at least 20 ms apart.
func (w *fencedWriter) awaitCount(n uint64) {
	w.t.Helper()
	want := w.writes.Load() + n
	eventually(w.t, "writes succeed", func() bool { return w.writes.Load() >= want || w.t.Failed() })
	if w.t.Failed() {
		w.t.FailNow()
	}
}
