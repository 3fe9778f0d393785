package apptest

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/testing/ci"
	"github.com/miwnode/miwnode/internal/testing/soak"
)

// fleetShards is the number of keys in each of the groups "rooms" and "outbox".
const fleetShards = 8

func TestProcess_RouteSurvivesDeploys(t *testing.T) {
	runFleets(t, "", 20*time.Second, false, func(f *fleet) {
		for _, old := range f.ready() {
			if f.ephemeral { // a surge deploy
				f.start(f.newHost())
				f.stop(old)
			} else {
				f.stop(old)
				f.start(old.fleetHost)
			}
		}
		f.settle()
		f.start(f.newHost(), f.newHost(), f.newHost())
		f.settle()
		f.stop(f.ready()[:3]...)
		f.settle()
	})
}

func TestProcess_RouteSurvivesUpgradeAndRollback(t *testing.T) {
	released := buildReleasedTests(t) // before t.Parallel, so that it does not starve the fleets of other tests
	runFleets(t, released, 20*time.Second, false, func(f *fleet) {
		for _, f.program = range []string{"", released} {
			for _, old := range f.ready() {
				f.stop(old)
				f.replace(old)
				f.settle() // so that each release forwards to the other
			}
		}
	})
}

// buildReleasedTests returns the test binary of this package in the last release.
func buildReleasedTests(t *testing.T) string {
	dir := t.TempDir()
	ci.ExportRelease(t, "../../..", dir)
	binary := filepath.Join(dir, "tests")
	build := exec.CommandContext(t.Context(), "go", "test", "-C", dir, "-c", "-trimpath", "-vet=off", "-o", binary, "./internal/testing/apptest")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %v\n%s", build, err, out)
	}
	return binary
}

func TestProcess_RouteSurvivesKillsAndPauses(t *testing.T) {
	runFleets(t, "", 4*time.Second, true, func(f *fleet) {
		f.kill(f.pick(true))
		f.pause(f.pick(true))
		f.pause(f.pick(false))
		if soak.Enabled() {
			f.kill(f.pick(false))
		}
	})
}

// runFleets runs rounds of a scenario on three replicas under constant requests, and checks what
// the clients and the replicas have recorded.
func runFleets(t *testing.T, program string, ttl time.Duration, faults bool, round func(*fleet)) {
	t.Parallel()
	kinds, rounds := []string{"persistent"}, 1
	if soak.Enabled() {
		kinds, rounds = []string{"persistent", "ephemeral"}, 4
	}
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			f := &fleet{
				t: t, dir: t.TempDir(), subnet: fmt.Sprintf("127.%d.%d.", 1+rand.N(254), rand.N(256)),
				program: program, ttl: ttl, faults: faults, ephemeral: kind == "ephemeral",
			}
			t.Cleanup(f.close)
			f.start(f.newHost(), f.newHost(), f.newHost())
			stopClients := f.startClients()
			defer stopClients()
			f.settle()
			for range rounds {
				round(f)
			}
			stopClients()
			records := f.records()
			f.checkRequests(records)
			f.checkExclusion(records)
			f.checkItems(records)
		})
	}
}

// fleetHost is the identity of a replica, which a persistent one keeps across restarts.
type fleetHost struct{ id, bind, url string }

// fleetReplica is one process.
type fleetReplica struct {
	fleetHost
	cmd       *exec.Cmd
	path      string // of its records and its log, without the extension
	transport *http.Transport
	exited    chan struct{}
	sending   sync.WaitGroup     // requests that have chosen it and are not yet written
	pauses    [][2]time.Duration // from before SIGSTOP until SIGCONT
}

// fleet runs replicas, and is their load balancer.
type fleet struct {
	t                 *testing.T
	dir, subnet       string
	program           string // of new replicas; "" for this binary
	ttl               time.Duration
	faults, ephemeral bool
	hosts             int
	all               []*fleetReplica
	streams           []*atomic.Pointer[fleetRequest] // the latest request of each streaming client

	mu       sync.Mutex
	balanced []*fleetReplica // those that get requests, oldest first
	requests []*fleetRequest // by ID
}

func (f *fleet) check(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

// await waits for a condition. Like a supervisor, it restarts a replica that exits because its work
// has outlived a lost lease.
func (f *fleet) await(what string, ok func() bool) {
	f.t.Helper()
	await(f.t, what, func() bool {
		for _, r := range f.ready() {
			if syncutil.IsClosed(r.exited) {
				if !f.faults || !f.ephemeral || r.cmd.ProcessState.ExitCode() != 75 {
					f.t.Fatalf("%s ended with %v", r.id, r.cmd.ProcessState)
				}
				f.t.Logf("%s exited with code 75", r.id)
				f.withdraw(r)
				f.replace(r)
			}
		}
		return ok()
	})
}

func (f *fleet) newHost() fleetHost {
	f.hosts++
	var addrs [2]string
	for i := range addrs {
		l, err := net.Listen("tcp", f.subnet+strconv.Itoa(f.hosts)+":0")
		f.check(err)
		defer l.Close()
		addrs[i] = l.Addr().String()
	}
	return fleetHost{"n" + strconv.Itoa(f.hosts), addrs[0], "http://" + addrs[1]}
}

func (f *fleet) ready() []*fleetReplica {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.balanced)
}

// start starts replicas together, and sends requests to each once it is ready.
func (f *fleet) start(hosts ...fleetHost) {
	f.t.Helper()
	self, err := os.Executable()
	f.check(err)
	var join []string
	for _, r := range f.ready() {
		join = append(join, r.bind)
	}
	for _, h := range hosts {
		join = append(join, h.bind)
	}
	for _, h := range hosts {
		r := &fleetReplica{
			fleetHost: h, cmd: exec.Command(cmp.Or(f.program, self), "-test.run=^TestFleetReplica$"), exited: make(chan struct{}),
			path: filepath.Join(f.dir, fmt.Sprintf("%d-%s", len(f.all), h.id)), transport: &http.Transport{MaxIdleConnsPerHost: 100},
		}
		f.check(os.WriteFile(r.path+".json", nil, 0o600))
		log, err := os.Create(r.path + ".log")
		f.check(err)
		r.cmd.Stdout, r.cmd.Stderr = log, log
		_, err = r.cmd.StdinPipe()
		f.check(err)
		r.cmd.Env = []string{
			"FLEET_RECORDS=" + r.path + ".json", "MIW_ID=" + h.id, "MIW_DATA_DIR=" + filepath.Join(f.dir, h.id), "MIW_LOG_FORMAT=text",
			"MIW_BIND=" + h.bind, "MIW_SERVICE_URL=" + h.url, "MIW_JOIN=" + strings.Join(join, ","), "MIW_BOOTSTRAP_EXPECT=3",
			"MIW_SESSION_TTL=" + f.ttl.String(), "MIW_EPHEMERAL=" + strconv.FormatBool(f.ephemeral), "MIW_BOOTSTRAP_GRANT_DELAY=0s",
			"MIW_LABEL=crash-hold=off", // owners are killed on purpose, each as soon as the last one is back
		}
		f.check(errors.Join(r.cmd.Start(), log.Close()))
		go func() { _ = r.cmd.Wait(); close(r.exited) }()
		f.all = append(f.all, r)
	}
	for _, r := range f.all[len(f.all)-len(hosts):] {
		f.admit(r)
	}
}

func (f *fleet) admit(r *fleetReplica) {
	f.t.Helper()
	f.await(r.id+" to be ready", func() bool { return syncutil.IsClosed(r.exited) || r.status().Leader != "" })
	f.mu.Lock()
	defer f.mu.Unlock()
	f.balanced = append(f.balanced, r)
}

// withdraw stops sending requests to r. It does not wait for the responses.
func (f *fleet) withdraw(r *fleetReplica) {
	f.mu.Lock()
	f.balanced = slices.DeleteFunc(f.balanced, func(other *fleetReplica) bool { return other == r })
	f.mu.Unlock()
	r.sending.Wait()
}

// stop stops replicas gracefully, all at once.
func (f *fleet) stop(replicas ...*fleetReplica) {
	f.t.Helper()
	for _, r := range replicas {
		f.withdraw(r)
		f.check(r.cmd.Process.Signal(syscall.SIGTERM))
	}
	for _, r := range replicas {
		f.await(r.id+" to exit", func() bool { return syncutil.IsClosed(r.exited) })
		if !r.cmd.ProcessState.Success() {
			f.t.Fatalf("%s ended with %v", r.id, r.cmd.ProcessState)
		}
	}
}

func (f *fleet) replace(r *fleetReplica) {
	if f.ephemeral {
		f.start(f.newHost())
	} else {
		f.start(r.fleetHost)
	}
}

// kill kills r, and replaces it once the others have taken over.
func (f *fleet) kill(r *fleetReplica) {
	f.check(r.cmd.Process.Kill())
	f.withdraw(r)
	<-r.exited
	f.awaitTakeover(r)
	f.replace(r)
	f.settle()
}

// pause freezes r until the others have taken over. It resumes with requests for all keys waiting
// in its sockets.
func (f *fleet) pause(r *fleetReplica) {
	f.withdraw(r)
	began := monotonic()
	f.check(r.cmd.Process.Signal(syscall.SIGSTOP))
	f.awaitTakeover(r)
	f.awaitWork(monotonic()) // from now on, checkExclusion notices any request that r admits
	var late sync.WaitGroup
	for range 4 * fleetShards {
		req := f.newRequest(http.MethodPost, rand.N(1000), r)
		late.Go(func() { req.send(f.t.Context()) })
	}
	r.sending.Wait()
	r.pauses = append(r.pauses, [2]time.Duration{began, monotonic()})
	f.check(r.cmd.Process.Signal(syscall.SIGCONT))
	late.Wait()
	f.admit(r)
	f.settle()
}

// awaitTakeover waits until the others hold all keys of a failed replica, and no request that they
// have accepted still waits for it.
func (f *fleet) awaitTakeover(failed *fleetReplica) {
	f.t.Helper()
	began := monotonic()
	f.await("the keys of "+failed.id+" to move", func() bool { return f.spread(f.ready()[0].status()) })
	moved := monotonic()
	f.await("the requests that were forwarded to "+failed.id, func() bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		return !slices.ContainsFunc(f.requests, func(req *fleetRequest) bool {
			return req.via != failed && req.began < moved && req.ended.Load() == 0 && req.lastLine.Load() < int64(moved)
		})
	})
	// The election of a new leader restarts the TTL.
	if took, limit := monotonic()-began, f.ttl+soak.Limit(4*time.Second, 30*time.Second); took > limit {
		f.t.Errorf("requests waited for %s for %v, want at most %v", failed.id, took, limit)
	}
}

// status returns the zero value unless r is ready.
func (r *fleetReplica) status() (s fleetStatus) {
	client := http.Client{Transport: r.transport, Timeout: 10 * time.Second}
	if resp, err := client.Get(r.url + "/status"); err == nil {
		defer resp.Body.Close()
		_ = json.NewDecoder(resp.Body).Decode(&s)
	}
	if s.Leader == "" {
		<-time.After(50 * time.Millisecond) // leave the processor to the replicas
	}
	return s
}

// spread reports whether the ready replicas hold all keys, and each holds some of both groups.
func (f *fleet) spread(s fleetStatus) bool {
	got, want := map[string]bool{}, map[string]bool{}
	for key, owner := range s.Owners {
		got[filepath.Dir(key)+" "+owner] = true
	}
	for _, r := range f.ready() {
		want["rooms "+r.id], want["outbox "+r.id] = true, true
	}
	return maps.Equal(got, want)
}

// settle waits until the cluster tolerates a failure, all replicas work, and all streams flow.
func (f *fleet) settle() {
	f.t.Helper()
	f.await("the keys and the votes to spread", func() bool {
		ready := f.ready()
		s := ready[0].status()
		voters := slices.DeleteFunc(ready, func(r *fleetReplica) bool { return !slices.Contains(s.Voters, r.id) })
		return f.spread(s) && len(voters) >= 3 && len(voters) == len(s.Voters)
	})
	since := monotonic()
	f.await("the streams to flow", func() bool {
		return !slices.ContainsFunc(f.streams, func(latest *atomic.Pointer[fleetRequest]) bool {
			return latest.Load() == nil || latest.Load().lastLine.Load() < int64(since)
		})
	})
	f.awaitWork(since)
}

// awaitWork waits until the ready replicas have worked under every key since the given time.
func (f *fleet) awaitWork(since time.Duration) {
	f.t.Helper()
	f.await("a checkpoint and a request under each key", func() bool {
		<-time.After(200 * time.Millisecond)
		keys := map[string]bool{}
		for _, r := range f.ready() {
			for _, record := range f.recordsOf(r) {
				if record.At > since && (record.Event == "checkpoint" || record.Event == "end") {
					keys[record.Key] = true
				}
			}
		}
		return len(keys) == 2*fleetShards
	})
}

// pick returns the raft leader or another replica.
func (f *fleet) pick(leader bool) (picked *fleetReplica) {
	f.await("a leader", func() bool {
		for _, r := range f.ready() {
			if id := r.status().Leader; id != "" && (id == r.id) == leader {
				picked = r
			}
		}
		return picked != nil
	})
	return picked
}

func (f *fleet) close() {
	for _, r := range f.all {
		_ = r.cmd.Process.Kill() // it may have exited
	}
	for _, r := range f.all {
		<-r.exited
		r.transport.CloseIdleConnections()
		if f.t.Failed() {
			f.t.Logf("%s:\n%s", filepath.Base(r.path), readText(f.t, r.path+".log"))
		}
	}
}
