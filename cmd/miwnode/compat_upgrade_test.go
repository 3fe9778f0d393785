package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/internal/wire"
)

// releaseVersion is the newest state version of the release in .ci/release.
const releaseVersion = 16

// addsStateVersion reports whether this build has a state version that the release lacks. If not, an
// upgrade has nothing to finalize, and can always be rolled back.
const addsStateVersion = fsm.Version > releaseVersion

// finalAt returns the output of upgrade finalize.
func finalAt(version uint32) string {
	return fmt.Sprintf("the upgrade is final: the cluster is at state version %d\n", version)
}

// Three nodes of the last release are upgraded one at a time under load. Every node leads in every mix
// of versions. A fourth voter keeps the cluster above --min-voters, so that a leader can demote one.
func TestProcess_RollingUpgrade(t *testing.T) {
	t.Parallel()
	d := newDeployment(t, "--renew-interval", "200ms")
	d.beginRelease()
	d.binary = ""
	old := d.replicas
	extra := d.add(1)[0]
	all := d.replicas
	d.awaitVoters(all)
	checkChanges, resume := d.pauseAndReload("before-upgrade")

	holds := map[string]uint64{}                      // tokens by key
	for _, n := range []*nodeProcess{old[0], extra} { // this exec, against either release
		key := "hold-" + id(n)
		ran := extra.commandLine.run("exec", "--data-dir", n.dir, "--key", key, "--min-hold", "1h", "--", "sh", "-c", "echo $MIW_TOKEN")
		holds[key], _ = strconv.ParseUint(strings.TrimSpace(ran.ends(0).out), 10, 64)
	}
	awaitWork := func() {
		t.Helper()
		d.awaitWork()
		d.awaitSchedule()
		d.checkHolds(holds)
		checkChanges()
	}
	awaitReports(t, old[0], all...)
	awaitReports(t, extra, all...)
	awaitWork()

	for i, n := range old {
		if i == len(old)-1 { // one old member is left
			for _, leader := range []*nodeProcess{old[0], n} { // either release demotes an unreachable voter
				makeLeader(t, leader, all)
				d.stop(syscall.SIGKILL, extra)()
				d.awaitVoters(d.replicas)
				d.restart(extra)
				d.awaitVoters(d.replicas)
			}
			leaving := d.add(1)[0] // through the old leader
			d.awaitVoters(d.replicas)
			leaving.commandLine.run("leave").ends(0)
			leaving.ends(0)
			d.route(all)
			d.awaitVoters(d.replicas)
		}
		makeLeader(t, n, all)
		n.wantStateVersion(releaseVersion)
		d.stop(syscall.SIGTERM, n)()
		d.writer.awaitWrites()
		d.awaitVoters(d.replicas)
		n.commandLine.binary = ""
		d.restart(n)
		d.awaitVoters(d.replicas) // only a voter can lead
		for _, next := range old {
			makeLeader(t, next, all)
			d.writer.awaitWrites()
			for _, o := range all {
				o.ready() // not continuously: a node is unready while the leader changes
				o.get("/healthz", nil)
			}
		}
		d.awaitVoters(d.replicas)
		awaitWork()
	}

	awaitReports(t, old[0], all...)
	for _, n := range all {
		n.wantStateVersion(releaseVersion) // later versions wait for the upgrade delay
	}
	extra.commandLine.run("leave").ends(0)
	extra.ends(0)
	d.route(old)
	d.roll(3, 1, syscall.SIGTERM)
	d.awaitVoters(d.replicas)
	awaitWork()
	resume()
	d.verify()
}

// beginRelease is like begin, for a cluster of the last release that also has the schedule "tick".
func (d *deployment) beginRelease() {
	d.t.Helper()
	d.flags = append(d.flags, "--crontab", d.write("crontab", fmt.Sprintf("# name: tick\n@every 1s echo $MIW_DUE >>%q\n", d.path("due"))))
	d.binary = buildRelease(d.t)
	d.begin()
}

// pauseAndReload pauses the singleton "sweeper" and changes a new worker's environment through the
// oldest replica. check verifies that every replica has both changes, and that the singleton has
// not run since. resume ends the pause and waits for the singleton to run.
func (d *deployment) pauseAndReload(label string) (check, resume func()) {
	d.t.Helper()
	oldest := d.replicas[0]
	oldest.commandLine.run("pause", "sweeper", "--reason", label).ends(0)
	delete(d.leaseKeys, "sweeper")
	eventually(d.t, "sweeper stops", func() bool {
		_, token := oldest.holder("sweeper")
		return token == 0
	})
	before := len(d.runs("sweeper"))
	// A running worker would restart under the same token, which d.runs does not allow.
	oldest.commandLine.run("worker", "create", label, "--runtime", "exec", "--source", d.path("work.sh"), "--env", "LABEL=none", "--wait").ends(0)
	oldest.commandLine.run("worker", "reload", label, "--env", "LABEL="+label, "--wait").ends(0)

	check = func() {
		d.t.Helper()
		for _, p := range d.replicas {
			if w := p.workerNamed(label); w.Env["LABEL"] != label {
				d.t.Fatalf("%s has the worker %+v, want LABEL=%s", id(p), w, label)
			}
			var page wire.Leases
			p.get("/v1/leases?consistency=linearizable&key=sweeper", &page)
			if paused := page.PausedSingletons; len(paused) != 1 || paused[0].Key != "sweeper" || paused[0].Reason != label {
				d.t.Fatalf("%s has the pauses %+v, want sweeper with the reason %s", id(p), paused, label)
			}
		}
		if runs := d.runs("sweeper"); len(runs) != before {
			d.t.Fatalf("sweeper ran while it was paused: %v", runs[before:])
		}
	}
	return check, func() {
		d.t.Helper()
		d.replicas[0].commandLine.run("resume", "sweeper").ends(0)
		d.leaseKeys["sweeper"] = "sweeper"
		d.awaitWork()
	}
}

// awaitSchedule waits for another run of the schedule "tick". It checks that no due
// time ran twice, and that the cluster has counted every run.
func (d *deployment) awaitSchedule() {
	d.t.Helper()
	ran := func() []string {
		b, _ := os.ReadFile(d.path("due")) // absent before the first run
		return strings.Fields(string(b))
	}
	before := len(ran())
	eventually(d.t, "the schedule runs", func() bool { return len(ran()) > before })
	due := ran()
	if len(slices.Compact(slices.Sorted(slices.Values(due)))) != len(due) {
		d.t.Fatalf("a due time ran twice: %v", due)
	}
	var s wire.Schedule
	d.replicas[0].get("/v1/schedules/tick?consistency=linearizable", &s)
	if ended := s.Counts["succeeded"] + s.Counts["failed"] + s.Counts["lost"]; ended+1 < uint64(len(due)) { // one may be open
		d.t.Fatalf("the schedule counts %v after %d runs", s.Counts, len(due))
	}
}

// checkHolds checks that every replica has the minimum holds of these grants, and that they refuse another.
func (d *deployment) checkHolds(tokens map[string]uint64) {
	d.t.Helper()
	for key, token := range tokens {
		for _, p := range d.replicas {
			var page wire.Leases
			p.get("/v1/leases?consistency=linearizable&key="+key, &page)
			if l := page.Leases; len(l) != 1 || l[0].Token != token || l[0].MinHold != wire.Duration(time.Hour) {
				d.t.Fatalf("%s has %+v, want %s under token %d with a minimum hold of 1h", id(p), l, key, token)
			}
		}
		d.replicas[0].commandLine.run("exec", "--key", key, "--wait", "0s", "--", "true").ends(124).complains("minimum hold")
	}
}

// awaitReports waits until n lists a lag and a release for exactly the reporting members.
func awaitReports(t *testing.T, n *nodeProcess, reporting ...*nodeProcess) {
	t.Helper()
	eventually(t, id(n)+" has the reports of the members", func() bool {
		var resp wire.Members
		n.get("/v1/members", &resp)
		for _, m := range resp.Members {
			if want := slices.Contains(ids(reporting), m.NodeID); (m.Lag != nil) != want || (m.Release != "") != want {
				return false
			}
		}
		return len(resp.Members) >= len(reporting)
	})
}

// makeLeader transfers leadership until all nodes follow n.
func makeLeader(t *testing.T, n *nodeProcess, nodes []*nodeProcess) {
	t.Helper()
	c := n.client()
	eventually(t, id(n)+" leads", func() bool {
		// Refused if n leads already or an election is under way.
		_, _ = c.Do(t.Context(), admin.Request{Method: "POST", Path: "/v1/raft/step-down", Body: wire.StepDownRequest{To: id(n)}}, nil)
		for _, o := range nodes {
			var s wire.Status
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
	clients atomic.Pointer[[]*admin.Client]
	calls   int
	session wire.Session
	lease   wire.Acquired
	writes  atomic.Uint64 // acknowledged
	slowest time.Duration // of the writes, retries included; read it after stop
}

func newFencedWriter(t testing.TB, nodes []*nodeProcess) *fencedWriter {
	t.Helper()
	w := &fencedWriter{t: t}
	w.use(nodes)
	if err := w.post("/v1/sessions", "open", wire.OpenSessionRequest{TTL: wire.Duration(30 * time.Second)}, &w.session); err != nil {
		t.Fatal(err)
	}
	if err := w.post("/v1/leases/acquire", "acquire", wire.AcquireRequest{Key: "held", SessionID: w.session.SessionID}, &w.lease); err != nil {
		t.Fatal(err)
	}
	return w
}

// use sends further requests to these nodes.
func (w *fencedWriter) use(nodes []*nodeProcess) {
	var clients []*admin.Client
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
	var alive wire.KeptAlive
	if err := w.post("/v1/sessions/"+w.session.SessionID+"/keepalive", "", nil, &alive); err != nil {
		return err
	}
	if len(alive.Leases) != 1 || alive.Leases[0].Token != w.lease.Token {
		return fmt.Errorf("the session holds %+v, want token %d", alive.Leases, w.lease.Token)
	}
	next := w.writes.Load() + 1
	var job wire.JobRecorded
	if err := w.post("/v1/jobs/record", fmt.Sprint("write-", next), wire.RecordJobRequest{Key: "held", Token: w.lease.Token}, &job); err != nil {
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
	req := admin.Request{Method: "POST", Path: path, Query: url.Values{"timeout": {"2s"}}, Body: body, IdempotencyKey: idempotencyKey}
	for tick := time.Tick(5 * time.Millisecond); ; <-tick {
		w.calls++
		clients := *w.clients.Load()
		_, err := clients[w.calls%len(clients)].Do(ctx, req, out)
		_, down := errors.AsType[*apiclient.UnreachableError](err)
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
