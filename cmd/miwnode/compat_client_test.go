package main

import (
	"encoding/json"
	"fmt"
	"io"
	"log"
	"maps"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/wire"
)

// holderTTL is the session TTL of the programs in testdata/holder.
const holderTTL = 4 * time.Second

// The clients of the last release work against nodes of this build, and the other way round. Both work
// against a mixed cluster with either leader.
func TestProcess_ClientCompatibility(t *testing.T) {
	t.Parallel()
	old := buildRelease(t)
	oldClients, newClients := clientTests(t, "old", filepath.Dir(old), old), clientTests(t, "new", "../..", "")
	all := maps.Clone(oldClients)
	maps.Copy(all, newClients)
	var wg sync.WaitGroup // the tests mostly wait, so more run at once than -parallel allows
	run := func(name string, tests map[string]clientTest, binaries ...string) {
		wg.Go(func() { t.Run(name, func(t *testing.T) { testClients(t, tests, binaries) }) })
	}
	run("new nodes", oldClients, "", "", "")
	run("mixed with an old leader", all, old, "", "")
	wg.Wait()
	run("old nodes", newClients, old, old, old)
	run("mixed with a new leader", all, "", old, old)
	wg.Wait()
}

// clientTest tests one client.
type clientTest func(*compatUser)

// clientTests returns the tests of the clients in a source tree, whose command is binary.
func clientTests(t *testing.T, age, source, binary string) map[string]clientTest {
	holder := buildHolder(t, source)
	return map[string]clientTest{
		age + "-go":     func(u *compatUser) { u.testLibrary(holder) },
		age + "-python": pythonTest(t, source, "holder.py"),
		age + "-aio":    pythonTest(t, source, "holder_aio.py"),
		age + "-cli":    func(u *compatUser) { u.testCommand(binary) },
	}
}

func buildHolder(t *testing.T, source string) string {
	holder := filepath.Join(t.TempDir(), "holder")
	runTool(t, "go", "build", "-C", source, "-buildvcs=false", "-o", holder, absolutePath(t, "testdata/holder/main.go"))
	return holder
}

func pythonTest(t *testing.T, source, script string) clientTest {
	library, script := absolutePath(t, source+"/clients/python"), absolutePath(t, "testdata/holder/"+script)
	return func(u *compatUser) {
		python, err := exec.LookPath("python3")
		if err != nil {
			u.t.Skip("no python3 here: ", err)
		}
		u.commandLine = u.commandLine.with("PYTHONPATH=" + library)
		u.testLibrary(python, "-B", script)
	}
}

func absolutePath(t *testing.T, path string) string {
	path, err := filepath.Abs(path)
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// testClients starts a node of each binary, and makes the first one the leader. The clients have
// a client token and one address, which sends each request to the next node.
func testClients(t *testing.T, tests map[string]clientTest, binaries []string) {
	c := newCLI(t)
	c.run("keygen", "--out", "client.token").ends(0)
	size := len(binaries)
	addrs := clusterAddrs(t, 2*size)
	var nodes []*nodeProcess
	for i, binary := range binaries {
		own, id := c.with(), fmt.Sprint("n", i+1)
		own.binary = binary
		nodes = append(nodes, own.launchNode(id, "--id", id, "--bind", addrs[i], "--bootstrap-expect", fmt.Sprint(size),
			"--join", addrs[(i+1)%size], "--api", addrs[size+i], "--api-client-token-file", "client.token"))
	}
	for _, n := range nodes {
		n.ready()
	}
	makeLeader(t, nodes[0], nodes)
	var requests atomic.Int64
	pool := httptest.NewServer(&httputil.ReverseProxy{
		ErrorLog: log.New(io.Discard, "", 0),
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(&url.URL{Scheme: "http", Host: addrs[size+int(requests.Add(1))%size]})
		},
	})
	t.Cleanup(pool.Close)
	c = c.with("MIW_ADDR="+pool.URL, "MIW_API_TOKEN_FILE=client.token")
	operator := nodes[0].client()
	var wg sync.WaitGroup
	for name, test := range tests {
		wg.Go(func() {
			t.Run(name, func(t *testing.T) {
				u := &compatUser{t: t, name: name, commandLine: c.in(t), admin: operator, adminCLI: nodes[0].commandLine.in(t)}
				u.do(admin.Request{Method: "PUT", Path: "/v1/groups/" + name, Body: json.RawMessage(`{"workloads":[{"key":"a"},{"key":"b"}]}`)}, nil)
				test(u)
				u.checkAllReleased()
			})
		})
	}
	wg.Wait()
}

// compatUser is the user of one client.
type compatUser struct {
	t           *testing.T
	name        string       // of its group, and the prefix of its keys
	commandLine *commandLine // has the client token
	admin       *admin.Client
	adminCLI    *commandLine
}

// testLibrary runs two copies of a program in testdata/holder.
func (u *compatUser) testLibrary(program string, args ...string) {
	var keys []string
	for i := range 6 { // enough for batches
		keys = append(keys, fmt.Sprint(u.name, "-", i))
	}
	workloads := []string{u.name + "/a", u.name + "/b"}
	u.commandLine.binary, args = program, append(append(args, u.name), keys...)
	first := u.commandLine.start(args...)
	u.awaitHolds(first, keys...)
	u.awaitHolds(first, workloads...)

	second := u.commandLine.start(args...)
	u.checkWaits(first, second, keys...)
	first.says("stops " + u.name + "/") // the group moves a workload
	second.says("holds " + u.name + "/")

	u.revoke(keys[0])
	first.says("stops " + keys[0])
	u.awaitHolds(second, keys[0])

	first.signal(syscall.SIGTERM)
	first.ends(0)
	u.awaitHolds(second, keys...)
	u.awaitHolds(second, workloads...)
	second.signal(syscall.SIGTERM)
	second.ends(0)
}

// testCommand runs exec and the commands that show and revoke its lease.
func (u *compatUser) testCommand(binary string) {
	u.commandLine.binary, u.adminCLI.binary = binary, binary
	key := u.name + "-0"
	args := []string{"exec", "--key", key, "--ttl", holderTTL.String(), "--", "sh", "-c", "echo holds $MIW_KEY $MIW_TOKEN; exec sleep 600"}
	first := u.commandLine.start(args...)
	u.awaitHolds(first, key)
	u.commandLine.run("exec", "--key", key, "--wait", "0s", "--", "true").ends(124)
	u.commandLine.run("leases", "--key", key, "--consistency", "linearizable").ends(0).shows(fmt.Sprint(u.lease(key).Token))
	u.commandLine.run("groups", u.name, "--consistency", "linearizable").ends(0).shows(u.name)
	u.adminCLI.run("status").ends(0).shows("n1")

	second := u.commandLine.start(args...)
	u.checkWaits(first, second, key)
	u.revoke(key)
	first.ends(75)
	u.awaitHolds(second, key)
	second.signal(syscall.SIGTERM)
	second.ends(143)
	u.commandLine.run("exec", "--key", key, "--wait", "0s", "--", "sh", "-c", "exit 7").ends(7)
}

func (u *compatUser) do(req admin.Request, out any) {
	u.t.Helper()
	if _, err := u.admin.Do(u.t.Context(), req, out); err != nil {
		u.t.Fatalf("%s %s: %v", req.Method, req.Path, err)
	}
}

// lease returns the first lease with the prefix, or the zero value.
func (u *compatUser) lease(prefix string) wire.Lease {
	u.t.Helper()
	var page wire.Leases
	u.do(admin.Request{Method: "GET", Path: "/v1/leases", Query: url.Values{"prefix": {prefix}, "consistency": {"linearizable"}}}, &page)
	return append(page.Leases, wire.Lease{})[0]
}

func (u *compatUser) revoke(key string) {
	u.t.Helper()
	u.adminCLI.run("revoke", key).ends(0)
}

// awaitHolds waits until p works under the current grant of each key.
func (u *compatUser) awaitHolds(p *running, keys ...string) {
	u.t.Helper()
	for _, key := range keys {
		p.says("holds " + key)
		eventually(u.t, p.line+" holds "+key, func() bool {
			return strings.Contains(p.text(), fmt.Sprintln("holds", key, u.lease(key).Token))
		})
	}
}

// checkWaits checks that waiter queues for the keys, and that holder keeps them for over a TTL.
func (u *compatUser) checkWaits(holder, waiter *running, keys ...string) {
	u.t.Helper()
	ttl := time.After(holderTTL)
	for _, key := range keys {
		eventually(u.t, key+" has a waiter", func() bool { return u.lease(key).Waiters == 1 })
	}
	<-ttl
	for _, key := range keys {
		if strings.Contains(holder.text(), "stops "+key) || strings.Contains(waiter.text(), "holds "+key) {
			u.t.Fatalf("the holder has lost %s", key)
		}
	}
}

// checkAllReleased checks that no lease is left, and that none had to expire.
func (u *compatUser) checkAllReleased() {
	u.t.Helper()
	if l := u.lease(u.name); l.Key != "" {
		u.t.Errorf("%s is still %s", l.Key, l.State)
	}
	events, err := u.admin.PastEvents(u.t.Context(), url.Values{"since": {"0"}})
	if err != nil || len(events) == 0 {
		u.t.Fatalf("%d events: %v", len(events), err)
	}
	for _, raw := range events {
		var e wire.Event
		if err := json.Unmarshal(raw.Data, &e); err != nil {
			u.t.Fatal(err)
		}
		if strings.HasPrefix(e.Key, u.name) && e.Reason == "expired" {
			u.t.Errorf("token %d of %s expired", e.Token, e.Key)
		}
	}
}
