package main

import (
	"encoding/json"
	"fmt"
	"net/url"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/testing/nginxtest"
	"github.com/miwnode/miwnode/internal/testing/soak"
)

// nodePool is three nodes that serve their API over TCP, with a token.
type nodePool struct {
	commandLine *commandLine
	nodes       []*nodeProcess
	addrs       []string
}

func startPool(t *testing.T, c *commandLine, args ...string) nodePool {
	nginxtest.Find(t)
	c.run("keygen", "--out", "api.token").ends(0)
	addrs := clusterAddrs(t, 6)
	p := nodePool{commandLine: c.with("MIW_API_TOKEN_FILE=api.token"), addrs: addrs[3:]}
	for i, addr := range p.addrs {
		id := fmt.Sprint("n", i+1)
		own := []string{"--id", id, "--bind", addrs[i], "--bootstrap-expect", "3", "--join", addrs[(i+1)%3], "--api", addr, "--api-token-file", "api.token"}
		p.nodes = append(p.nodes, c.launchNode(id, append(own, args...)...))
	}
	for _, n := range p.nodes {
		n.ready()
	}
	return p
}

// behind starts nginx, and returns a user of it who has a group of the given name.
func (p nodePool) behind(t *testing.T, name string, cfg nginxtest.Config) *compatUser {
	if cfg.Example = "../../deploy/nginx.conf"; cfg.Nodes == nil {
		cfg.Nodes = p.addrs
	}
	proxy := nginxtest.Start(t, cfg)
	u := &compatUser{t: t, name: name, commandLine: p.commandLine.in(t).with("MIW_ADDR="+proxy.URL, "MIW_TLS_CA="+proxy.CA)}
	u.adminCLI = u.commandLine.with()
	token, err := api.ReadToken(p.commandLine.path("api.token"))
	if err == nil {
		u.admin, err = admin.NewClient(admin.Config{Addr: proxy.URL, TLSCA: proxy.CA, Token: token})
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(u.admin.Close)
	u.putGroup(name)
	return u
}

// The nodes are set up as docs/proxy.md says.
func TestProcess_NginxVerifiesTheNodes(t *testing.T) {
	c := newCLI(t)
	c.run("keygen", "--out", "secret").ends(0)
	c.run("cert", "ca", "--out", "other").ends(0)
	c.run("cert", "ca", "--out", "pki").ends(0)
	c.run("cert", "node", "--ca", "pki", "--id", "api", "--host", "miwnode", "--out", "pki/api").ends(0)
	p := startPool(t, c, "--secret-file", "secret", "--tls-cert", "pki/api/node.crt", "--tls-key", "pki/api/node.key")
	p.behind(t, "shards", nginxtest.Config{NodeCA: c.path("pki/ca.crt")}).commandLine.run("groups").ends(0).shows("shards")
	deceived := nginxtest.Start(t, nginxtest.Config{Example: "../../deploy/nginx.conf", Nodes: p.addrs, NodeCA: c.path("other/ca.crt")})
	p.commandLine.run("groups", "--addr", deceived.URL, "--tls-ca", deceived.CA, "--timeout=1s").ends(69).complains("502")
}

func (u *compatUser) putGroup(name string) {
	u.t.Helper()
	u.do(admin.Request{Method: "PUT", Path: "/v1/groups/" + url.PathEscape(name), Body: json.RawMessage(`{"workloads":[{"key":"a"},{"key":"b"}]}`)}, nil)
}

// Every client holds, waits and hands over through nginx with its default settings.
func TestProcess_NginxClients(t *testing.T) {
	t.Parallel()
	p := startPool(t, newCLI(t))
	var wg sync.WaitGroup
	for name, test := range clientTests(t, "new", "../..", "") {
		wg.Go(func() {
			t.Run(name, func(t *testing.T) {
				u := p.behind(t, name+"%2F?#", nginxtest.Config{Defaults: true})
				test(u)
				u.checkAllReleased()
			})
		})
	}
	wg.Wait()
}

// holders maps a client to the function that starts a program of it, which holds a key.
func holders(t *testing.T) map[string]func(u *compatUser, key string) *running {
	program := func(binary string, args ...string) func(*compatUser, string) *running {
		return func(u *compatUser, key string) *running {
			c := u.commandLine.with("PYTHONPATH=" + absolutePath(t, "../../clients/python"))
			c.binary = binary
			return c.start(append(args, u.name, key)...)
		}
	}
	all := map[string]func(*compatUser, string) *running{
		"go": program(buildHolder(t, "../..")),
		"exec": func(u *compatUser, key string) *running {
			return u.commandLine.start("exec", "--key", key, "--", "sh", "-c", "echo holds $MIW_KEY $MIW_TOKEN; exec sleep 600")
		},
	}
	if python, err := exec.LookPath("python3"); err == nil {
		all["python"] = program(python, "-B", absolutePath(t, "testdata/holder/holder.py"))
	}
	return all
}

// checkHandoverAfter starts a holder and standbys of each client, and checks that nothing changes
// during disturb. It then stops each holder, and expects the first standby to take over.
func (u *compatUser) checkHandoverAfter(standbys int, disturb func()) {
	events := u.commandLine.start("events", "--since", "0", "--type", "lease.granted", "--timeout", "1m")
	queues := map[string][]*running{}
	for key, start := range holders(u.t) {
		queues[key] = []*running{start(u, key)}
		u.awaitHolds(queues[key][0], key)
		for i := range standbys {
			queues[key] = append(queues[key], start(u, key))
			eventually(u.t, key+" has another waiter", func() bool { return u.lease(key).Waiters == i+1 })
		}
	}
	disturb()
	for key, queue := range queues {
		u.awaitHolds(queue[0], key)
		eventually(u.t, key+" has its waiters", func() bool { return u.lease(key).Waiters == standbys })
		queue[0].signal(syscall.SIGTERM)
		u.awaitHolds(queue[1], key)
		events.says(fmt.Sprintf("key=%s token=%d", key, u.lease(key).Token))
		if text := events.text(); strings.Count(text, "key="+key+" ") != 2 || strings.Contains(text, "resync") {
			u.t.Errorf("want two grants of %s and no resync:\n%s", key, text)
		}
		for _, standby := range queue[2:] {
			standby.signal(syscall.SIGKILL)
		}
	}
}

// Holders, waiters and event streams outlast a restart of every node.
func TestProcess_NginxRestarts(t *testing.T) {
	t.Parallel()
	p := startPool(t, newCLI(t))
	p.behind(t, "shards", nginxtest.Config{}).checkHandoverAfter(1, func() {
		for _, n := range p.nodes {
			n.restart(syscall.SIGTERM)
		}
		p.nodes[(slices.Index(p.nodes, leader(t, p.nodes))+1)%3].restart(syscall.SIGKILL)
	})
}

func (n *nodeProcess) restart(s syscall.Signal) {
	n.signal(s)
	<-n.done
	n.again()
	n.ready()
}

// Standbys keep their order for longer than nginx lets a request be silent.
func TestProcess_NginxLongWait(t *testing.T) {
	if !soak.Enabled() {
		t.Skip("waits for over a minute; runs with MIW_SOAK=1")
	}
	t.Parallel()
	startPool(t, newCLI(t)).behind(t, "shards", nginxtest.Config{Defaults: true}).checkHandoverAfter(8, func() { <-time.After(80 * time.Second) })
}

// With its defaults, nginx avoids a node for 10 s after an error, so restarts must be that far apart.
func TestProcess_NginxRestartsWithDefaults(t *testing.T) {
	if !soak.Enabled() {
		t.Skip("waits between restarts; runs with MIW_SOAK=1")
	}
	t.Parallel()
	p := startPool(t, newCLI(t))
	p.behind(t, "shards", nginxtest.Config{Defaults: true}).checkHandoverAfter(1, func() {
		for _, n := range p.nodes {
			n.restart(syscall.SIGTERM)
			<-time.After(11 * time.Second)
		}
	})
}

// A leave reports its result after a drain that is longer than nginx lets a request be silent.
func TestProcess_NginxSlowLeave(t *testing.T) {
	if !soak.Enabled() {
		t.Skip("waits for a long drain; runs with MIW_SOAK=1")
	}
	t.Parallel()
	p := startPool(t, newCLI(t), "--kill-timeout", "1m", "--singleton", `job=sh -c 'mkdir first && trap "" TERM; echo runs-$MIW_KEY; exec sleep 40'`)
	var i int
	eventually(t, "the job runs", func() bool {
		i = slices.IndexFunc(p.nodes, func(n *nodeProcess) bool { return strings.Contains(n.text(), "runs-job") })
		return i >= 0
	})
	u := p.behind(t, "g", nginxtest.Config{Defaults: true, Nodes: p.addrs[i : i+1], Directives: "proxy_read_timeout 26s;"})
	if r := u.commandLine.run("leave").ends(0).shows("has left"); r.took < 26*time.Second {
		t.Errorf("the drain took only %v", r.took)
	}
}
