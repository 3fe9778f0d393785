//go:build unix

package main

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
	"github.com/miwnode/miwnode/internal/wire"
	"github.com/miwnode/miwnode/transport"
)

// reload sends SIGHUP, waits for the reload, and checks that it logs the texts.
func (n *nodeProcess) reload(texts ...string) {
	n.t.Helper()
	before := len(n.text())
	n.signal(syscall.SIGHUP)
	finished := regexp.MustCompile(`reload finished.*\n`)
	eventually(n.t, id(n)+" reloads", func() bool { return finished.MatchString(n.text()[before:]) })
	for _, text := range texts {
		if log := n.text()[before:]; !strings.Contains(log, text) {
			n.t.Fatalf("the reload does not log %q:\n%s", text, log)
		}
	}
}

// reloadFails returns the value of the metric for failed reloads.
func (n *nodeProcess) reloadFails() bool {
	n.t.Helper()
	metrics, err := n.client().Do(n.t.Context(), admin.Request{Method: "GET", Path: "/metrics"}, nil)
	if err != nil {
		n.t.Fatal(err)
	}
	return !bytes.Contains(metrics, []byte("\nmiw_config_reload_failed 0\n"))
}

func (c *commandLine) contents(name string) string {
	c.t.Helper()
	b, err := os.ReadFile(c.path(name))
	if err != nil {
		c.t.Fatal(err)
	}
	return string(b)
}

func newKey() string { return transport.EncodeGossipKey(transport.NewGossipKey()) + "\n" }

// newCA creates a CA in a directory and returns its certificate.
func (c *commandLine) newCA(dir string) string {
	c.t.Helper()
	if err := transport.NewCA(c.path(dir)); err != nil {
		c.t.Fatal(err)
	}
	return c.contents(dir + "/ca.crt")
}

// issue writes a new certificate and key for a node to ID.crt and ID.pem.
func (c *commandLine) issue(ca, id string) {
	c.t.Helper()
	out := &commandLine{t: c.t, dir: c.t.TempDir()}
	if err := transport.NewNodeCert(c.path(ca), id, []string{"127.0.0.1"}, out.dir); err != nil {
		c.t.Fatal(err)
	}
	c.write(id+".crt", out.contents("node.crt"))
	c.write(id+".pem", out.contents("node.key"))
}

func TestStart_ReloadCredentials(t *testing.T) {
	t.Parallel()
	for name, flags := range map[string][]string{
		"secret":       {"--secret-file", "key"},
		"certificates": {"--gossip-key-file", "key", "--tls-ca", "ca.crt"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCLI(t)
			oldToken, newToken, key := newKey(), newKey(), newKey()
			roots := x509.NewCertPool()
			roots.AppendCertsFromPEM([]byte(c.newCA(".")))
			c.issue(".", "n1")
			c.write("token", oldToken)
			c.write("key", key)
			n := c.startNode("n1", append(flags, "--id", "n1", "--bind", "127.0.0.1:0", "--api", "127.0.0.1:0",
				"--api-token-file", "token", "--tls-cert", "n1.crt", "--tls-key", "n1.pem")...)
			n.says("API listening")
			addr := regexp.MustCompile(`API listening.*addr=(\S+)`).FindStringSubmatch(n.text())[1]
			accepts := func(token string) bool {
				client, err := admin.NewClient(admin.Config{Addr: "https://" + addr, Token: strings.TrimSpace(token), TLSCA: c.path("roots")})
				if err != nil {
					t.Fatal(err)
				}
				defer client.Close()
				_, err = client.Do(t.Context(), admin.Request{Method: "GET", Path: "/v1/status"}, nil)
				return err == nil
			}
			c.write("roots", c.contents("ca.crt"))

			c.write("token", newToken)
			c.write("key", key+newKey())
			c.issue(".", "n1")
			renewed, err := tls.LoadX509KeyPair(c.path("n1.crt"), c.path("n1.pem"))
			if err != nil {
				t.Fatal(err)
			}
			check := func(when string) {
				t.Helper()
				if got := []bool{accepts(newToken), accepts(oldToken), accepts("")}; !slices.Equal(got, []bool{true, false, false}) {
					t.Fatalf("%s: the new token, the old one and none are accepted: %v", when, got)
				}
				conn, err := tls.Dial("tcp", addr, &tls.Config{RootCAs: roots})
				if err != nil {
					t.Fatalf("%s: %v", when, err)
				}
				defer conn.Close()
				if !conn.ConnectionState().PeerCertificates[0].Equal(renewed.Leaf) {
					t.Fatalf("%s: the API does not serve the renewed certificate", when)
				}
			}
			n.reload(`changed="key; n1.crt; n1.pem; token" errors=0`)
			check("after the rotation")

			files := []string{"token", "key", "n1.crt", "n1.pem"}
			if name == "certificates" {
				files = append(files, "ca.crt")
			}
			for _, file := range files {
				good := c.contents(file)
				for _, bad := range []string{"", "not what it should be\n", "missing"} {
					if c.write(file, bad); bad == "missing" {
						_ = os.Remove(c.path(file))
					}
					n.reload("cannot reload", file, "changed=nothing errors=1")
					check(fmt.Sprintf("with %s %q", file, bad))
				}
				c.write(file, good)
			}
			if !n.reloadFails() {
				t.Error("the metric does not show the failure")
			}
			if n.reload("changed=nothing errors=0"); n.reloadFails() {
				t.Error("the metric still shows a failure")
			}
			for _, secret := range []string{oldToken, newToken, key} {
				if strings.Contains(n.text(), strings.TrimSpace(secret)) {
					t.Error("the log shows a token or key")
				}
			}
		})
	}
}

// shardScript records an overlap if the previous run of its key is still alive. After SIGTERM
// it continues for as long as the file hold exists.
const shardScript = `pid=pid.$(echo $MIW_KEY | tr / .)
[ -s $pid ] && kill -0 $(cat $pid) 2>/dev/null && echo $MIW_KEY >> overlaps
echo $$ > $pid
sleep 1000 &
trap 'kill -9 $! 2>/dev/null; echo "$MIW_KEY $1 drains"; while [ -e hold ]; do sleep 0.02; done; echo "$MIW_KEY $1 ended"; exit 0' TERM
echo "$MIW_KEY $1 began"
wait
`

// shards returns a group whose workloads, given as KEY=VERSION, run shardScript.
func shards(group string, workloads ...string) string {
	text := "---\ngroup: " + group + "\nassigner: primary\nworkloads:\n"
	for _, w := range workloads {
		key, version, _ := strings.Cut(w, "=")
		text += fmt.Sprintf("  - {key: %s, run: [sh, shard.sh, %s]}\n", key, version)
	}
	return text
}

func (c *commandLine) checkNoOverlap() {
	c.t.Helper()
	if keys := c.pids("overlaps"); len(keys) > 0 {
		c.t.Errorf("two runs at once of %v", keys)
	}
}

func (n *nodeProcess) saysAll(texts ...string) {
	n.t.Helper()
	for _, text := range texts {
		n.says(text)
	}
}

func TestStart_ReloadGroups(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	c.write("shard.sh", shardScript)
	c.write("g.yaml", shards("g", "kept=v1", "changed=v1", "removed=v1")+shards("back", "x=v1"))
	c.write("miw.yaml", "group: [g.yaml]\n")
	// Only a drain outlasts the kill timeout.
	n := c.startNode("a", "--bind", "127.0.0.1:0", "--config", "miw.yaml", "--kill-timeout", "100ms")
	n.saysAll("g/kept v1 began", "g/changed v1 began", "g/removed v1 began", "back/x v1 began")
	before := n.tokens()

	good := shards("g", "kept=v1", "changed=v2", "added=v1")
	for _, bad := range []struct{ file, text, why string }{
		{"g.yaml", "", "empty"},
		{"g.yaml", good + "  - {key: [", "not valid YAML"},
		{"g.yaml", good + "  - {key: norun}\n", "has no run"},
		{"g.yaml", good + shards("workers", "x=v1"), "workers"},
		{"g.yaml", strings.Replace(good, "[sh,", "[./typo,", 1), "./typo cannot be run"},
		{"miw.yaml", "", "has no settings"},
		{"miw.yaml", "group: []\ngruop: 1\n", "unknown setting"},
		{"miw.yaml", "group: []\nsession-ttl: soon\n", "soon"},
		{"miw.yaml", "group: [missing.yaml]\n", "no such file"},
	} {
		was := c.contents(bad.file)
		c.write(bad.file, bad.text)
		n.reload("cannot reload", bad.why, "changed=nothing errors=1")
		c.write(bad.file, was)
	}

	c.write("hold", "")
	c.write("g.yaml", good)
	c.write("new.yaml", shards("new", "x=v1"))
	c.write("miw.yaml", "group: [g.yaml, new.yaml]\nzone: east\nsession-ttl: 30s\n")
	n.reload(`restart" node=`, "settings=zone,session-ttl\n",
		`changed="group back removed; group g: added [added], removed [removed], new command for [changed]; group new added" errors=0`)
	n.saysAll("g/changed v1 drains", "g/removed v1 drains", "back/x v1 drains", "g/added v1 began", "new/x v1 began")
	c.write("g.yaml", good+shards("back", "x=v2"))
	n.reload(`changed="group back added"`)
	_ = os.Remove(c.path("hold"))
	n.saysAll("g/changed v1 ended", "g/removed v1 ended", "back/x v1 ended", "g/changed v2 began", "back/x v2 began")
	eventually(t, "the removed workload is released", func() bool { return n.tokens()["g/removed"] == 0 })
	if after := n.tokens(); after["g/kept"] != before["g/kept"] || after["g/changed"] != before["g/changed"] {
		t.Errorf("tokens %v, were %v", after, before)
	}
	if strings.Contains(n.text(), "g/kept v1 drains") || strings.Count(n.text(), "g/kept v1 began") != 1 {
		t.Error("the unchanged workload was disturbed")
	}
	c.checkNoOverlap()
}

// An outdated command that ignores SIGTERM is killed after the drain and kill timeouts.
func TestStart_ReloadStubbornCommand(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	c.write("shard.sh", "trap '' TERM; echo \"$1 began\"; exec sleep 1000\n")
	n := c.startNode("a", "--bind", "127.0.0.1:0", "--group", c.write("g.yaml", shards("g", "w=v1")), "--drain-timeout", "100ms", "--kill-timeout", "100ms")
	n.says("v1 began")
	c.write("g.yaml", shards("g", "w=v2"))
	n.reload("new command for [w]")
	n.says("v2 began")
	if before, _, _ := strings.Cut(n.text(), "v2 began"); !strings.Contains(before, "command exited") {
		t.Error("the new command began before the old one exited")
	}
}

// SIGHUP arrives while the node reads its settings, and while it drains. The settings come
// from pipes, which a reload must not read again.
func TestStart_HangupNeverKills(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	c.write("shard.sh", shardScript)
	pipes := [][2]string{{"miw.yaml", "group: [g.yaml]\n"}, {"g.yaml", shards("g", "w=v1")}}
	for _, pipe := range pipes {
		if err := syscall.Mkfifo(c.path(pipe[0]), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	n := c.with("MIW_SECRET="+newKey()).launchNode("a", "--bind", "127.0.0.1:0", "--config", "miw.yaml")
	for _, pipe := range pipes {
		var w *os.File
		eventually(t, "the node opens "+pipe[0], func() bool {
			w, _ = os.OpenFile(c.path(pipe[0]), os.O_WRONLY|syscall.O_NONBLOCK, 0)
			return w != nil
		})
		n.signal(syscall.SIGHUP)
		_, _ = w.WriteString(pipe[1])
		_ = w.Close()
	}
	n.saysAll("changed=nothing errors=0", "g/w v1 began")

	c.write("hold", "")
	n.signal(syscall.SIGTERM)
	n.says("g/w v1 drains")
	n.reload("not reloading the group files: the node is shutting down")
	_ = os.Remove(c.path("hold"))
	n.says("g/w v1 ended")
	n.ends(0)
}

// Three nodes get new credentials and then a new group file, one node at a time. No other
// lease ends, and the guard of a killed node can still close its session.
func TestProcess_RollingReload(t *testing.T) {
	t.Parallel()
	const ttl = 5 * time.Second
	for _, keyFlag := range []string{"--secret-file", "--gossip-key-file"} {
		t.Run(keyFlag, func(t *testing.T) {
			t.Parallel()
			c := newCLI(t)
			oldKey, nextKey, oldCA, nextCA := newKey(), newKey(), c.newCA("old"), c.newCA("next")
			c.write("shard.sh", shardScript)
			addrs, err := localcluster.FreeAddrs(3)
			if err != nil {
				t.Fatal(err)
			}
			var nodes []*nodeProcess
			for i, addr := range addrs {
				name := fmt.Sprint("n", i+1)
				args := []string{
					"--id", name, "--bind", addr, "--bootstrap-expect", "3", "--join", addrs[0], "--join", addrs[1], "--session-ttl", ttl.String(),
					keyFlag, c.write(name+".key", oldKey), "--group", c.write(name+".yaml", shards("g", "kept=v1", "changed=v1", "removed=v1")),
				}
				if keyFlag != "--secret-file" {
					c.issue("old", name)
					args = append(args, "--tls-ca", c.write(name+".ca", oldCA), "--tls-cert", name+".crt", "--tls-key", name+".pem")
				}
				nodes = append(nodes, c.launchNode(name, args...))
			}
			for _, n := range nodes {
				n.says("joined the group")
			}
			var owner *nodeProcess
			eventually(t, "the first member runs every workload", func() bool {
				var g wire.Group
				nodes[0].get("/v1/groups/g?consistency=linearizable", &g)
				first := g.Members[0].NodeID
				owner = nodes[slices.IndexFunc(nodes, func(n *nodeProcess) bool { return id(n) == first })]
				return strings.Count(owner.text(), " began") == 3
			})
			tokens := owner.tokens()

			for step, keys := range []string{oldKey + nextKey, nextKey + oldKey, nextKey} {
				for _, n := range nodes {
					c.write(id(n)+".key", keys)
					c.write(id(n)+".ca", []string{oldCA + nextCA, oldCA + nextCA, nextCA}[step])
					if step == 1 {
						c.issue("next", id(n))
					}
					n.reload(id(n)+".key", "errors=0")
				}
			}
			eventually(t, "the old credentials' connections are closed", func() bool {
				return slices.ContainsFunc(nodes, func(n *nodeProcess) bool { return strings.Contains(n.text(), "authenticated with a removed") })
			})
			closed := time.Now()
			eventually(t, "a TTL passes", func() bool { return time.Since(closed) > ttl })
			if got := owner.tokens(); !maps.Equal(got, tokens) {
				t.Fatalf("leases %v, were %v", got, tokens)
			}

			update := func(n *nodeProcess) {
				c.write(id(n)+".yaml", shards("g", "kept=v1", "changed=v2", "added=v1"))
				n.reload("added [added], removed [removed], new command for [changed]")
			}
			others := slices.DeleteFunc(slices.Clone(nodes), func(n *nodeProcess) bool { return n == owner })
			update(owner)
			owner.saysAll("g/added v1 began", "g/changed v2 began", "g/removed v1 ended")
			eventually(t, "a node with the old file runs the removed workload", func() bool {
				holder, _ := owner.holder("g/removed")
				return holder != "" && holder != id(owner)
			})
			update(others[0])
			update(others[1])
			eventually(t, "the removed workload is released", func() bool { return owner.tokens()["g/removed"] == 0 })
			if got := owner.tokens()["g/kept"]; got != tokens["g/kept"] || strings.Contains(owner.text(), "g/kept v1 drains") {
				t.Errorf("the unchanged workload was restarted: token %d, was %d", got, tokens["g/kept"])
			}
			c.checkNoOverlap()

			owner.signal(syscall.SIGKILL)
			owner.says("closed the dead owner's session")
			for _, n := range others { // together, or the last one waits for a quorum
				n.signal(syscall.SIGTERM)
			}
		})
	}
}
