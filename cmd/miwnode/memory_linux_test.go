package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/testing/soak"
	"github.com/miwnode/miwnode/internal/wire"
)

// A node with 1.5 GB of data survives whatever the roles client and read may ask of it.
func TestProcess_MemoryCap(t *testing.T) {
	if !soak.Enabled() {
		t.Skip("takes many minutes; runs with MIW_SOAK=1")
	}
	for _, table := range stateTables {
		t.Run(table.name, func(t *testing.T) {
			n := startCappedNode(t)
			n.fill(table, table.most)
			n.checkSurvival()
		})
	}
	t.Run("all", func(t *testing.T) {
		n := startCappedNode(t)
		n.fillIdempotencyKeys()
		for _, table := range stateTables {
			n.fill(table, table.some)
		}
		n.checkSurvival()
	})
}

func TestMemoryCap_CoversEveryRoute(t *testing.T) {
	requests := new(cappedNode).largestRequests()
	for route := range unprivilegedRoutes(t) {
		if _, ok := requests[route]; !ok {
			t.Errorf("largestRequests lacks %s", route)
		}
	}
}

// unprivilegedRoutes returns which of the roles client and read may call each route.
func unprivilegedRoutes(t testing.TB) map[string][]string {
	var spec struct{ Paths map[string]map[string]any }
	if err := yaml.Unmarshal(api.OpenAPI(), &spec); err != nil {
		t.Fatal(err)
	}
	routes := map[string][]string{}
	for path, methods := range spec.Paths {
		for method, operation := range methods {
			fields, _ := operation.(map[string]any)
			roles, _ := fields["x-roles"].([]any)
			for _, role := range []string{"client", "read"} {
				if route := strings.ToUpper(method) + " " + path; slices.Contains(roles, any(role)) {
					routes[route] = append(routes[route], role)
				}
			}
		}
	}
	if len(routes) == 0 {
		t.Fatal("openapi.yaml has no x-roles")
	}
	return routes
}

// cappedNode is a node with a limit on its data. It runs a singleton and a schedule, and has the
// group g, a worker, and a client's session that holds the key "held".
type cappedNode struct {
	*nodeProcess
	ctx                   context.Context
	addr, session, worker string
	http                  *http.Client
	background            sync.WaitGroup
}

func tokenOfRole(role string) string { return role + "-0123456789abcdef" }

// reportEntry is a schedule that records its runs.
func reportEntry(c *commandLine) string {
	return "# name: report\n0 0 1 1 * echo ran >>" + c.path("runs") + "\n"
}

func startCappedNode(t *testing.T) *cappedNode {
	c, addrs := newCLI(t), clusterAddrs(t, 2)
	c.binary = c.write("capped", fmt.Sprintf("#!/bin/sh\nulimit -d %d && exec %q \"$@\"\n", 1_500_000_000/1024, c.command(t.Context()).Path))
	if err := os.Chmod(c.binary, 0o700); err != nil {
		t.Fatal(err)
	}
	token := func(role string) string { return c.write(role, tokenOfRole(role)) }
	n := &cappedNode{ctx: t.Context(), addr: addrs[1], http: &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 128, MaxConnsPerHost: 128}}}
	n.nodeProcess = c.startNode("n1", "--id", "n1", "--bind", addrs[0], "--api", n.addr, "--log-level", "warn",
		"--api-token-file", token("admin"), "--api-read-token-file", token("read"), "--api-client-token-file", token("client"),
		"--singleton", "own=sleep 3600", "--crontab", c.write("crontab", reportEntry(c)))
	t.Cleanup(func() {
		n.background.Wait()
		n.http.CloseIdleConnections()
	})
	var w wire.WorkerChanged
	n.must("admin", "POST /v1/workers", wire.CreateWorkerRequest{Name: "w", Runtime: "func", Source: "f"}, &w)
	n.session, n.worker = n.openSession(0, nil), w.WorkerID
	n.must("client", "PUT /v1/groups/g", groupWith(shortLabels()), nil)
	n.must("client", "PUT /v1/groups/empty", wire.PutGroupRequest{Workloads: []wire.WorkloadRequest{}}, nil)
	for _, key := range []string{"held", "released"} {
		n.must("client", "POST /v1/leases/acquire", wire.AcquireRequest{Key: key, SessionID: n.session}, nil)
	}
	return n
}

// compactJSON does not escape, so that the most fits into a request.
func compactJSON(v any) []byte {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	if e.SetEscapeHTML(false); v != nil {
		_ = e.Encode(v) // requests always encode
	}
	return b.Bytes()
}

// call makes a request over TCP. header holds names and values.
func (n *cappedNode) call(role, route string, body, out any, header ...string) (status int, err error) {
	method, path, _ := strings.Cut(route, " ")
	req, err := http.NewRequestWithContext(n.ctx, method, "http://"+n.addr+path+"?timeout=1m", bytes.NewReader(compactJSON(body)))
	if err != nil {
		return 0, err
	}
	for pair := range slices.Chunk(append(header, "Authorization", "Bearer "+tokenOfRole(role)), 2) {
		req.Header.Set(pair[0], pair[1])
	}
	resp, err := n.http.Do(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	switch {
	case resp.StatusCode >= 300:
		text, _ := io.ReadAll(resp.Body)
		err = fmt.Errorf("%s as %s: %s: %.300s", route, role, resp.Status, text)
	case out != nil:
		err = json.NewDecoder(resp.Body).Decode(out)
	default:
		_, err = io.Copy(io.Discard, resp.Body)
	}
	return resp.StatusCode, err
}

func (n *cappedNode) must(role, route string, body, out any) {
	n.t.Helper()
	if _, err := n.call(role, route, body, out); err != nil {
		n.t.Fatal(err)
	}
}

// keepAlive renews a session until the test ends. It ignores errors, because the node is restarted.
func (n *cappedNode) keepAlive(id string) {
	n.background.Go(func() {
		for syncutil.Sleep(n.ctx, 20*time.Second) == nil {
			_, _ = n.call("client", "POST /v1/sessions/"+id+"/keepalive", nil, nil)
		}
	})
}

// fillIdempotencyKeys stores the largest result, which is a refusal with the holder's lease.
func (n *cappedNode) fillIdempotencyKeys() {
	req := n.longestAcquire(0)
	n.addStuckLease(0)
	req.Holder = "other"
	n.fill(stateTable{name: "idempotency keys", callers: 64, add: func(n *cappedNode, _ int) bool {
		status, _ := n.call("client", "POST /v1/leases/acquire", req, nil, "Idempotency-Key", rand.Text())
		return status == http.StatusConflict
	}}, fsm.MaxIdempotencyKeys)
}

// largestRequest has the value of a route's path parameter, its query and its body.
type largestRequest struct {
	parameter, query string
	body             any
	extra            int // connections beyond the usual number
}

func (n *cappedNode) largestRequests() map[string]largestRequest {
	list := largestRequest{parameter: "g", query: "limit=10000"}
	long := longText(0, 1_000_000)
	batch := slices.Repeat([]map[string]any{
		{"keepalive": map[string]string{"session_id": n.session}},
		{"acquire": wire.AcquireRequest{Key: "held", Holder: long[:fsm.MaxHolderBytes], SessionID: n.session}},
	}, 128)
	return map[string]largestRequest{
		"GET /healthz":                     {},
		"GET /servingz":                    {},
		"GET /readyz":                      {},
		"GET /metrics":                     {},
		"GET /v1/access":                   {query: long[:60_000]},
		"GET /v1/status":                   {},
		"GET /v1/members":                  list,
		"GET /v1/instances":                list,
		"GET /v1/leases":                   list,
		"GET /v1/groups":                   list,
		"GET /v1/groups/{name}":            list,
		"GET /v1/workers":                  list,
		"GET /v1/schedules":                list,
		"GET /v1/jobs":                     list,
		"GET /v1/checkpoints":              list,
		"GET /v1/history":                  list,
		"GET /v1/events/recent":            list,
		"GET /v1/events":                   {extra: 1000},
		"GET /v1/workers/{id}":             {parameter: n.worker},
		"GET /v1/schedules/{name}":         {parameter: "report"},
		"GET /v1/groups/{name}/why":        {parameter: "g", query: "workload=w0"},
		"GET /v1/singletons/why":           {query: "key=own"},
		"POST /v1/groups/{name}/plan":      {parameter: "g", body: wire.PlanRequest{Add: 1000}},
		"PUT /v1/groups/{name}":            {parameter: "more", body: groupWith(shortLabels())},
		"POST /v1/groups/{name}/join":      {parameter: "g", body: wire.JoinRequest{SessionID: n.session, Workloads: []string{long, long[:10]}}},
		"POST /v1/groups/{name}/loads":     {parameter: "g", body: wire.LoadsRequest{SessionID: n.session, Samples: slices.Repeat([]wire.LoadSample{{Workload: long[:700], Token: 1, Seconds: 1}}, fsm.MaxWorkloads)}},
		"POST /v1/groups/{name}/leave":     {parameter: "g", body: wire.LeaveRequest{SessionID: long}},
		"POST /v1/sessions":                {body: wire.OpenSessionRequest{TTL: wire.Duration(time.Minute), Labels: longestLabels()}},
		"GET /v1/sessions/{id}/watch":      {parameter: n.session},
		"POST /v1/sessions/{id}/keepalive": {parameter: n.session, extra: 100},
		"DELETE /v1/sessions/{id}":         {parameter: strings.Repeat("s", 60_000)},
		"POST /v1/leases/acquire":          {extra: 1000, body: wire.AcquireRequest{Key: "held", Holder: long[:fsm.MaxHolderBytes], SessionID: n.session, Wait: wire.Duration(time.Minute)}},
		"POST /v1/leases/release":          {body: wire.ReleaseRequest{Key: "free", Token: 1, SessionID: n.session, Failure: long}},
		"POST /v1/leases/stuck":            {body: map[string]any{"key": "free", "token": 1, "session_id": n.session, "detail": long}},
		"POST /v1/batch":                   {extra: 100, body: map[string]any{"items": batch}},
		"POST /v1/jobs/record":             {body: wire.RecordJobRequest{Key: "job", Detail: long}},
		"PUT /v1/checkpoints":              {body: wire.CheckpointRequest{Key: "free", Token: 1, Sequence: 1, Value: []byte(long[:700_000])}},
	}
}

// flood sends the largest request of every route many times at once, and reads only the status of
// each response. It also leaves large headers unfinished. The connections stay open until stop.
func (n *cappedNode) flood() (stop func()) {
	var conns []net.Conn
	var clients sync.WaitGroup
	var statuses sync.Map
	until := time.Now().Add(20 * time.Second)
	send := func(route string, request []byte) {
		conn, err := net.Dial("tcp", n.addr)
		if err != nil {
			n.t.Fatal(err)
		}
		conns = append(conns, conn)
		clients.Go(func() {
			_ = conn.SetDeadline(until)
			_, _ = conn.Write(request) // the node may refuse it early
			status := make([]byte, len("HTTP/1.1 200"))
			if _, err := io.ReadFull(conn, status); err == nil {
				statuses.Store(route+string(status[len("HTTP/1.1"):]), nil)
			}
		})
	}
	requests, parameter := n.largestRequests(), regexp.MustCompile(`{\w+}`)
	for route, roles := range unprivilegedRoutes(n.t) {
		for _, role := range roles {
			r := requests[route]
			body := compactJSON(r.body)
			request := fmt.Appendf(nil, "%s?timeout=15s&%s HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer %s\r\nContent-Length: %d\r\n\r\n%s",
				parameter.ReplaceAllString(route, r.parameter), r.query, tokenOfRole(role), len(body), body)
			for range 24 + r.extra {
				send(route, request)
			}
		}
	}
	header := []byte("GET /healthz HTTP/1.1\r\n")
	for i := 0; len(header) < 60_000; i++ {
		header = fmt.Appendf(header, "%x:\n", i)
	}
	for range 900 {
		send("headers", header)
	}
	clients.Wait()
	var seen []string
	for status := range statuses.Range {
		seen = append(seen, status.(string))
	}
	slices.Sort(seen)
	n.t.Log("responses:", strings.Join(seen, ", "))
	return func() {
		for _, conn := range conns {
			conn.Close()
		}
	}
}

// checkSurvival floods the node, uses it meanwhile, and restarts it from a snapshot.
func (n *cappedNode) checkSurvival() {
	_, own := n.holder("own")
	stop := n.flood()
	defer stop()
	n.report("the flood")
	n.must("client", "POST /v1/sessions/"+n.session+"/keepalive", nil, nil)
	_, token := n.holder("released")
	n.must("client", "POST /v1/leases/release", wire.ReleaseRequest{Key: "released", Token: token, SessionID: n.session}, nil)
	n.must("admin", "DELETE /v1/groups/empty", nil, nil)
	n.checkOperations()
	if _, now := n.holder("own"); now != own || own == 0 {
		n.t.Errorf("the token of the singleton changed from %d to %d", own, now)
	}
	stop()
	large := groupWith(map[string]string{"l": longText(0, 790)})
	eventually(n.t, "a snapshot", func() bool {
		large.Workloads[0].Key = rand.Text()
		n.must("admin", "PUT /v1/groups/admin", large, nil) // lengthens the log
		snapshots, _ := filepath.Glob(filepath.Join(n.dir, "snapshots", "*[0-9]"))
		return len(snapshots) > 0
	})
	n.report("a snapshot")

	n.signal(syscall.SIGKILL)
	<-n.done
	n.again()
	n.ready()
	n.checkOperations()
	n.must("client", "DELETE /v1/sessions/"+n.session, nil, nil)
	n.report("a restart")
}

// checkOperations checks probes, an operator's requests and the node's own work.
func (n *cappedNode) checkOperations() {
	for _, path := range []string{"/healthz", "/readyz", "/metrics", "/v1/status", "/v1/leases", "/v1/backup"} {
		n.must("admin", "GET "+path, nil, nil)
	}
	n.must("admin", "POST /v1/groups/g/pause", wire.SteerRequest{Workload: "w0"}, nil)
	eventually(n.t, "the singleton and the schedule have an owner", func() bool {
		singleton, _ := n.holder("own")
		schedule, _ := n.holder("schedules/report")
		return singleton != "" && schedule != ""
	})
	runs := len(n.commandLine.words("runs"))
	n.must("admin", "POST /v1/schedules/report/trigger", nil, nil)
	eventually(n.t, "the schedule runs", func() bool { return len(n.commandLine.words("runs")) > runs })
}

// report logs the node's peak resident memory, and its data, which never shrinks.
func (n *cappedNode) report(after string) {
	n.t.Helper()
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.cmd.Process.Pid))
	sizes := regexp.MustCompile(`(?s)VmHWM:\s+(\d+).*VmData:\s+(\d+)`).FindSubmatch(status)
	if sizes == nil {
		n.t.Fatalf("the node has ended after %s", after)
	}
	n.t.Logf("after %s: peak %s KiB resident, %s KiB of data", after, sizes[1], sizes[2])
}
