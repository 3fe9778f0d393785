package miwnode_test

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptrace"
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

	"golang.org/x/sys/unix"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/soak"
	"github.com/miwnode/miwnode/internal/syncutil"
)

// fleetShards is the number of keys in each of the groups "rooms" and "outbox".
const fleetShards = 8

func TestProcess_RouteSurvivesDeploys(t *testing.T) {
	runFleets(t, 20*time.Second, false, func(f *fleet) {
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

func TestProcess_RouteSurvivesKillsAndPauses(t *testing.T) {
	runFleets(t, 4*time.Second, true, func(f *fleet) {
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
func runFleets(t *testing.T, ttl time.Duration, faults bool, round func(*fleet)) {
	if testing.Short() {
		t.Skip("real processes")
	}
	t.Parallel()
	kinds, rounds := []string{"persistent"}, 1
	if soak.Enabled() {
		kinds, rounds = []string{"persistent", "ephemeral"}, 4
	}
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			f := &fleet{
				t: t, dir: t.TempDir(), subnet: fmt.Sprintf("127.%d.%d.", 1+rand.N(254), rand.N(256)),
				ttl: ttl, faults: faults, ephemeral: kind == "ephemeral",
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

// monotonic reads a clock that all processes share.
func monotonic() time.Duration {
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts) // the clock always exists
	return time.Duration(ts.Nano())
}

// fleetRecord is a line in the file of a replica.
type fleetRecord struct {
	Event   string // "start" or "end" of a handler, "item" or "checkpoint"
	Key     string
	Token   uint64
	ID      int           // of the request or the item
	Arrived time.Duration // when the request reached the replica, before Route checked the lease
	At      time.Duration
	replica *fleetReplica
}

// fleetStatus is what a ready replica knows about its cluster.
type fleetStatus struct {
	Leader string
	Voters []string
	Owners map[string]string // node IDs by key
}

// TestFleetReplica is a process of the TestProcess_Route tests.
func TestFleetReplica(t *testing.T) {
	path := os.Getenv("FLEET_RECORDS")
	if path == "" {
		t.Skip("started by the TestProcess_Route tests")
	}
	check := func(err error) {
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
	}
	go func() { _, _ = io.Copy(io.Discard, os.Stdin); check(errors.New("the test has ended")) }()
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	check(err)
	record := func(event string, l *miwnode.Lease, id int, arrived time.Duration) {
		check(json.NewEncoder(file).Encode(fleetRecord{Event: event, Key: l.Key(), Token: l.Token(), ID: id, Arrived: arrived, At: monotonic()}))
	}
	app, err := miwnode.New(miwnode.FromEnv())
	check(err)

	// By default a process exits as it resumes from a long pause, before its handlers could show a fault.
	survive := func(c *miwnode.GroupConfig) {
		if os.Getenv("MIW_EPHEMERAL") != "true" {
			c.Stuck.WhenLost = coord.PolicyReport
		}
	}
	app.Group("outbox", miwnode.Shards(fleetShards), func(ctx context.Context, _ string, l *miwnode.Lease) error {
		saved, err := l.LastCheckpoint(ctx)
		if err != nil {
			return err
		}
		item, err := strconv.Atoi(cmp.Or(string(saved), "0"))
		check(err)
		for ; !syncutil.IsClosed(l.Draining()); item++ {
			record("item", l, item, 0)
			_ = syncutil.Sleep(ctx, 100*time.Millisecond) // Checkpoint reports the end of ctx
			if err := l.Checkpoint(ctx, []byte(strconv.Itoa(item+1))); err != nil {
				return err
			}
			record("checkpoint", l, item, 0)
		}
		return nil
	}, survive)

	type arrivedKey struct{}
	rooms := app.Group("rooms", miwnode.Shards(fleetShards), func(ctx context.Context, _ string, l *miwnode.Lease) error {
		return miwnode.Serve(ctx, l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			id, err := strconv.Atoi(r.URL.Query().Get("id"))
			check(err)
			arrived := r.Context().Value(arrivedKey{}).(time.Duration)
			record("start", l, id, arrived)
			defer record("end", l, id, arrived)
			serveFleetRequest(w, r, id)
		}))
	}, survive)
	route := app.Route(func(r *http.Request) string { return rooms.KeyFor(r.PathValue("room")) })
	mux := http.NewServeMux()
	mux.HandleFunc("/room/{room}", func(w http.ResponseWriter, r *http.Request) {
		route.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), arrivedKey{}, monotonic())))
	})
	mux.HandleFunc("/status", func(w http.ResponseWriter, r *http.Request) {
		if app.Node().ReadyErr() != nil {
			return
		}
		s := fleetStatus{Leader: app.Node().Status().LeaderID, Owners: map[string]string{}}
		for _, m := range app.Node().Members() {
			if m.Voter {
				s.Voters = append(s.Voters, m.NodeID)
			}
		}
		for _, shard := range miwnode.Shards(fleetShards) {
			for _, key := range []string{"rooms/" + shard, "outbox/" + shard} {
				owner, _ := app.Owner(r.Context(), key) // the test asks again
				s.Owners[key] = owner.NodeID
			}
		}
		_ = json.NewEncoder(w).Encode(s)
	})

	server := &http.Server{Addr: strings.TrimPrefix(os.Getenv("MIW_SERVICE_URL"), "http://"), Handler: mux}
	go func() {
		if err := server.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
			check(err)
		}
	}()
	app.Main()
	check(server.Shutdown(context.Background()))
}

// serveFleetRequest responds with one line that has the request's ID, or with a stream of them.
func serveFleetRequest(w http.ResponseWriter, r *http.Request, id int) {
	ctx, control := r.Context(), http.NewResponseController(w)
	switch {
	case r.Header.Get("Upgrade") != "":
		if conn, rw, err := control.Hijack(); err == nil {
			defer conn.Close()
			_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
			_, _ = io.Copy(conn, rw.Reader) // until Serve closes the connection
		}
	case r.Header.Get("Accept") == "text/event-stream":
		w.Header().Set("Content-Type", "text/event-stream")
		for ok := true; ok; ok = control.Flush() == nil && syncutil.Sleep(ctx, 50*time.Millisecond) == nil {
			fmt.Fprintf(w, "data: %d\n\n", id)
		}
	default:
		body, err := io.ReadAll(r.Body)
		if err != nil || syncutil.Sleep(ctx, rand.N(30*time.Millisecond)) != nil {
			http.Error(w, "interrupted", http.StatusInternalServerError)
		} else if r.Method == http.MethodPost {
			_, _ = w.Write(body)
		} else {
			fmt.Fprintf(w, "data: %d\n", id)
		}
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
			fleetHost: h, cmd: exec.Command(self, "-test.run=^TestFleetReplica$"), exited: make(chan struct{}),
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
			"MIW_SESSION_TTL=" + f.ttl.String(), "MIW_EPHEMERAL=" + strconv.FormatBool(f.ephemeral),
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

// fleetRequest is a request as its client sees it.
type fleetRequest struct {
	id, room int
	kind     string // "GET", "POST", "events" or "upgrade"
	via      *fleetReplica
	began    time.Duration

	lastLine, ended atomic.Int64 // monotonic times

	// These may be read once the request has ended.
	outcome string // "ok", a status code, or what else went wrong
	detail  string
	waited  time.Duration // for the response's header
	resent  bool          // by the client's transport
}

// startClients starts the clients. They stop after their current requests.
func (f *fleet) startClients() (stop func()) {
	ctx, cancel := context.WithCancel(f.t.Context())
	var clients sync.WaitGroup
	for i := range 8 {
		clients.Go(func() {
			for syncutil.Sleep(ctx, 10*time.Millisecond) == nil {
				f.newRequest([]string{http.MethodGet, http.MethodPost}[rand.N(2)], rand.N(1000), nil).send(ctx)
			}
		})
		latest := new(atomic.Pointer[fleetRequest])
		f.streams = append(f.streams, latest)
		clients.Go(func() {
			for syncutil.Sleep(ctx, 10*time.Millisecond) == nil {
				latest.Store(f.newRequest([]string{"events", "upgrade"}[i%2], i, nil))
				latest.Load().send(ctx)
			}
		})
	}
	return func() { cancel(); clients.Wait() }
}

// newRequest returns a request to the given replica, or to a ready one if that is nil.
func (f *fleet) newRequest(kind string, room int, via *fleetReplica) *fleetRequest {
	f.mu.Lock()
	defer f.mu.Unlock()
	if via == nil {
		via = f.balanced[rand.N(len(f.balanced))]
	}
	via.sending.Add(1)
	req := &fleetRequest{id: len(f.requests), room: room, kind: kind, via: via, began: monotonic()}
	f.requests = append(f.requests, req)
	return req
}

// send sends the request and reads the response. It leaves a stream when ctx is done.
func (req *fleetRequest) send(ctx context.Context) {
	defer func() { req.ended.Store(int64(monotonic())) }()
	written, line, attempts := sync.OnceFunc(req.via.sending.Done), fmt.Sprintf("data: %d\n", req.id), 0
	defer written()
	timeout, cancel := context.WithCancel(httptrace.WithClientTrace(context.Background(), &httptrace.ClientTrace{
		GetConn:      func(string) { attempts++ },
		WroteRequest: func(httptrace.WroteRequestInfo) { written() },
	}))
	defer cancel()
	timer := time.AfterFunc(time.Minute, cancel)
	defer timer.Stop()

	method, body, header, status := http.MethodGet, "", http.Header{}, http.StatusOK
	switch req.kind {
	case http.MethodPost:
		method, body = req.kind, line
	case "events":
		header.Set("Accept", "text/event-stream")
	case "upgrade":
		header, status = http.Header{"Connection": {"Upgrade"}, "Upgrade": {"echo"}}, http.StatusSwitchingProtocols
	}
	out, _ := http.NewRequestWithContext(timeout, method, fmt.Sprintf("%s/room/%d?id=%d", req.via.url, req.room, req.id), strings.NewReader(body)) // it is valid
	out.Header = header
	resp, err := req.via.transport.RoundTrip(out)
	req.waited, req.resent = monotonic()-req.began, attempts > 1
	if err != nil {
		req.outcome, req.detail = "no response", err.Error()
		return
	}
	defer resp.Body.Close()
	if resp.StatusCode != status || len(header) == 0 {
		got, err := io.ReadAll(resp.Body)
		switch req.outcome, req.detail = "ok", fmt.Sprintf("%q, %v", got, err); {
		case resp.StatusCode != status:
			req.outcome = strconv.Itoa(resp.StatusCode)
		case err != nil:
			req.outcome = "cut off"
		case string(got) != line:
			req.outcome = "wrong response"
		}
		return
	}

	timer.Stop()
	defer context.AfterFunc(ctx, func() { _ = resp.Body.Close() })()
	req.outcome = "ok" // a stream may end at any time
	for lines := bufio.NewReader(resp.Body); ; {
		if req.kind == "upgrade" && syncutil.Sleep(ctx, 50*time.Millisecond) == nil {
			_, _ = io.WriteString(resp.Body.(io.Writer), line) // the read fails too
		}
		switch got, err := lines.ReadString('\n'); {
		case err != nil:
			return
		case got == line:
			req.lastLine.Store(int64(monotonic()))
		case got != "\n":
			req.outcome, req.detail = "wrong response", got
		}
	}
}

func (f *fleet) recordsOf(r *fleetReplica) (records []fleetRecord) {
	for line := range strings.Lines(readText(f.t, r.path+".json")) {
		if strings.HasSuffix(line, "\n") { // the last may be incomplete
			record := fleetRecord{replica: r}
			f.check(json.Unmarshal([]byte(line), &record))
			records = append(records, record)
		}
	}
	return records
}

// records returns the records of all replicas, by token and then in the order of writing.
func (f *fleet) records() (records []fleetRecord) {
	now := monotonic() // the replicas keep writing while one file after another is read
	for _, r := range f.all {
		records = append(records, f.recordsOf(r)...)
	}
	records = slices.DeleteFunc(records, func(r fleetRecord) bool { return r.At > now })
	slices.SortStableFunc(records, func(a, b fleetRecord) int { return cmp.Compare(a.Token, b.Token) })
	return records
}

// checkRequests compares the outcome of each request with how often it was handled.
func (f *fleet) checkRequests(records []fleetRecord) {
	handled, keys := map[int]int{}, map[int]string{}
	for _, r := range records {
		if r.Event == "start" {
			handled[r.ID]++
			room := f.requests[r.ID].room
			if keys[room] = cmp.Or(keys[room], r.Key); keys[room] != r.Key {
				f.t.Errorf("room %d was served under %s and %s", room, keys[room], r.Key)
			}
		}
	}
	outcomes, kinds, slowest := map[string]int{}, map[string]int{}, time.Duration(0)
	for _, req := range f.requests {
		outcomes[req.outcome]++
		kinds[req.kind]++
		slowest = max(slowest, req.waited)
		problem, n := "", handled[req.id]
		switch {
		case req.outcome == "wrong response", !f.faults && req.outcome != "ok":
			problem = "failed"
		case req.resent && !f.faults:
			problem = "lost its connection"
		case req.resent && req.kind != http.MethodPost: // it is idempotent
		case n > 1, n == 0 && req.outcome == "ok", n == 1 && req.outcome == "503":
			problem = "has the wrong number of runs"
		}
		if problem != "" {
			f.t.Errorf("request %d (%s via %s) %s: %s (%s) after %v, handled %d times", req.id, req.kind, req.via.id, problem, req.outcome, req.detail, req.waited, n)
		}
	}
	f.t.Logf("%d requests %v, outcomes %v, slowest %v", len(f.requests), kinds, outcomes, slowest.Round(time.Millisecond))
}

// checkExclusion checks that no handler ran after one under a later token of its key had started.
//
// A pause can freeze a request in its handler, or between the check of the lease and the record of
// its start. Only a request that reached the replica before the end of such a pause, and before the
// successor's first request started, may therefore finish late.
func (f *fleet) checkExclusion(records []fleetRecord) {
	type grant struct {
		key   string
		token uint64
	}
	first := map[grant]time.Duration{}
	for _, r := range records {
		if g := (grant{r.Key, r.Token}); r.Event == "start" {
			first[g] = min(cmp.Or(first[g], r.At), r.At)
		}
	}
	superseded := map[grant]time.Duration{}
	for g := range first {
		for later, at := range first {
			if later.key == g.key && later.token > g.token {
				superseded[g] = min(cmp.Or(superseded[g], at), at)
			}
		}
	}
	frozen := 0
	for _, r := range records {
		limit, ok := superseded[grant{r.Key, r.Token}]
		switch {
		case !ok || r.At < limit:
		case r.Arrived < limit && slices.ContainsFunc(r.replica.pauses, func(p [2]time.Duration) bool { return r.Arrived < p[1] && p[1] < r.At }):
			frozen++
		default:
			f.t.Errorf("%s recorded the %s of request %d under token %d of %s, %v after a request under a later token had started", r.replica.id, r.Event, r.ID, r.Token, r.Key, r.At-limit)
		}
	}
	f.t.Logf("%d handovers of rooms, %d records of frozen requests", len(superseded), frozen)
}

// checkItems checks that each partition's items were processed in order, that none was repeated
// after its checkpoint, and that without faults none was repeated at all.
func (f *fleet) checkItems(records []fleetRecord) {
	next, saved, tokens := map[string]int{}, map[string]int{}, map[uint64]bool{}
	items, repeated := 0, 0
	for _, r := range records {
		if r.Event == "checkpoint" {
			saved[r.Key] = r.ID + 1
		} else if r.Event == "item" {
			if r.ID < saved[r.Key] || r.ID > next[r.Key] || r.ID < next[r.Key] && !f.faults {
				f.t.Errorf("%s processed item %d of %s under token %d after %d were processed and %d checkpointed", r.replica.id, r.ID, r.Key, r.Token, next[r.Key], saved[r.Key])
			}
			if items++; r.ID < next[r.Key] {
				repeated++
			}
			next[r.Key], tokens[r.Token] = r.ID+1, true
		}
	}
	f.t.Logf("%d handovers of partitions, %d items, %d repeated before their checkpoint", len(tokens)-fleetShards, items, repeated)
}
