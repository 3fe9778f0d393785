package main

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/app/settings"
	"github.com/miwnode/miwnode/internal/testing/soak"
	"github.com/miwnode/miwnode/internal/wire"
)

// tokens returns the token of each lease.
func (n *nodeProcess) tokens() map[string]uint64 {
	n.t.Helper()
	var page wire.Leases
	n.get("/v1/leases?consistency=linearizable", &page)
	all := map[string]uint64{}
	for _, l := range page.Leases {
		all[l.Key] = l.Token
	}
	return all
}

// replaceKeys replaces the key files of nodes and waits until all have reloaded them.
func replaceKeys(t *testing.T, nodes []*nodeProcess, text string) {
	t.Helper()
	reloads := func(n *nodeProcess) int { return strings.Count(n.text(), ` reloaded"`) }
	var before []int
	for _, n := range nodes {
		before = append(before, reloads(n))
		if err := os.Rename(n.commandLine.write("next", text), n.dir+".key"); err != nil {
			t.Fatal(err)
		}
	}
	for i, n := range nodes {
		eventually(t, id(n)+" reloads its keys", func() bool { return reloads(n) > before[i] })
	}
}

// startKeyed starts three nodes that each have their own copy of a key file.
func (c *commandLine) startKeyed(flag, key string, args ...string) (nodes []*nodeProcess, addrs []string) {
	c.t.Helper()
	addrs = clusterAddrs(c.t, 4)
	for i := range 3 {
		name := fmt.Sprint("n", i+1)
		nodes = append(nodes, c.launchNode(name, append([]string{
			"--id", name, "--bind", addrs[i], "--bootstrap-expect", "3", "--join", addrs[0], "--join", addrs[1], flag, c.write(name+".key", key),
		}, args...)...))
	}
	for _, n := range nodes {
		n.ready()
	}
	return nodes, addrs
}

// Three nodes run singletons, a group and an uploaded worker and take fenced
// writes while their secret is rotated. No lease ends and no command restarts.
func TestProcess_SecretRotation(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	old, next := c.run("keygen").ends(0).out, c.run("keygen").ends(0).out
	work := c.script("work.sh", "pids")
	group := c.write("group.yaml", fmt.Sprintf("group: shards\nassigner: primary\nworkloads:\n  - {key: a, run: [sh, %[1]q]}\n  - {key: b, run: [sh, %[1]q]}\n", work))
	nodes, addrs := c.startKeyed("--secret-file", old,
		"--renew-interval", "200ms", "--singleton", "one=sh "+work, "--singleton", "two=sh "+work, "--group", group)
	code, err := os.ReadFile(work)
	if err != nil {
		t.Fatal(err)
	}
	var up wire.Artifact
	if _, err := nodes[0].client().Do(t.Context(), admin.Request{Method: "PUT", Path: "/v1/artifacts", Body: bytes.NewReader(code)}, &up); err != nil {
		t.Fatal(err)
	}
	nodes[0].commandLine.run("worker", "create", "uploaded", "--source", "sha256:"+up.SHA256, "--runtime", "exec", "--start", "--wait").ends(0)
	eventually(t, "five commands run", func() bool { return len(c.pids("pids")) >= 5 })
	w := newFencedWriter(t, nodes)
	stop := w.start()
	defer stop()
	w.awaitWrites()
	tokens, pids := nodes[0].tokens(), c.pids("pids")

	for _, text := range []string{old + next, next + old, next} {
		replaceKeys(t, nodes, text)
	}
	eventually(t, "the old secret's connections are closed", func() bool {
		return slices.ContainsFunc(nodes, func(n *nodeProcess) bool { return strings.Contains(n.text(), "a removed secret") })
	})
	w.awaitWrites()
	for end := time.Now().Add(15 * time.Second); soak.Enabled() && time.Now().Before(end); { // longer than the TTL
		w.awaitWrites()
	}
	stop()
	if got := nodes[0].tokens(); len(got) < 6 || !maps.Equal(got, tokens) || !slices.Equal(c.pids("pids"), pids) {
		t.Fatalf("leases %v and commands %v, were %v and %v", got, c.pids("pids"), tokens, pids)
	}
	t.Logf("%d leases kept, %d writes", len(tokens), w.writes.Load())

	// Only a guard that has the new secret can end the lease as "crashed".
	name, _ := nodes[0].holder("one")
	i := slices.IndexFunc(nodes, func(n *nodeProcess) bool { return id(n) == name })
	victim, other := nodes[i], nodes[(i+1)%3]
	victim.signal(syscall.SIGKILL)
	<-victim.done
	eventually(t, "another node runs the singleton", func() bool {
		holder, _ := other.holder("one")
		return holder != "" && holder != name
	})
	other.commandLine.run("history", "--key", "one").ends(0).shows("crashed")
	victim.again()
	victim.ready()

	joined := c.with("MIW_SECRET="+next).startNode("n4", "--bind", addrs[3], "--join", addrs[0])
	late := c.with("MIW_SECRET="+old).launchNode("n5", "--bind", "127.0.0.1:0", "--join", addrs[0])
	late.says("wrong secret")
	for _, n := range append(nodes, joined) { // together, or the last one waits for a quorum
		n.signal(syscall.SIGTERM)
	}
}

// Three nodes share one certificate. After a bad renewal, the guard of a killed
// node still closes its session.
func TestProcess_BadRenewal(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	c.run("cert", "ca", "--out", ".").ends(0)
	c.run("cert", "node", "--ca", ".", "--id", "shared", "--host", "*.miw.example", "--out", ".").ends(0)
	nodes := c.startCluster(3, "--tls-ca", "ca.crt", "--tls-cert", "node.crt", "--tls-key", "node.key", "--tls-shared-name", "node.miw.example")
	c.write("node.crt", "half")
	victim := nodes[2]
	victim.says("cannot reload the TLS certificate")
	victim.signal(syscall.SIGKILL)
	victim.says("closed the dead owner's session")
	for _, n := range nodes[:2] {
		n.signal(syscall.SIGTERM)
	}
}

// MIW_SECRET reaches no output and no child process.
func TestStart_SecretStaysPrivate(t *testing.T) {
	c := newCLI(t)
	secret := strings.TrimSpace(c.run("keygen").ends(0).out)
	c = c.with("MIW_SECRET=" + secret)
	printed := c.run("start", "--print-config").ends(0).shows("MIW_SECRET is set")
	dump := c.write("dump.sh", "#!/bin/sh\n{ env; tr '\\0' '\\n' < /proc/$PPID/environ; } | grep MIW_; echo dumped by $MIW_KEY; exec sleep 100\n")
	group := c.write("group.yaml", fmt.Sprintf("group: g\nworkloads:\n  - {key: shard, run: [sh, %q]}\n", dump))
	n := c.startNode("a", "--bind", "127.0.0.1:0", "--log-level", "debug", "--singleton", "single=sh "+dump, "--group", group)
	n.commandLine.run("worker", "create", "w", "--source", dump, "--start").ends(0)
	eventually(t, "all three have printed their environment", func() bool { return strings.Count(n.text(), "dumped by") >= 3 })
	execed := n.commandLine.run("exec", "--key", "k", "--", "sh", "-c", "env | grep MIW_").ends(0).shows("MIW_KEY=k")
	for what, text := range map[string]string{"--print-config": printed.out, "the log": n.text(), "exec": execed.out} {
		if strings.Contains(text, secret) {
			t.Errorf("%s shows the secret", what)
		}
	}
}

func TestStart_CheckCredentials(t *testing.T) {
	c := newCLI(t)
	c.run("keygen", "--out", "key").ends(0)
	c.run("cert", "ca", "--out", "pki").ends(0)
	c.run("cert", "node", "--ca", "pki", "--id", "n1", "--host", "*.miw.example", "--uri", "spiffe://example/miw", "--out", "pki").ends(0)
	c.write("short", "tooshort\n")
	const files = "--gossip-key-file key --tls-ca pki/ca.crt --tls-cert pki/node.crt --tls-key pki/node.key --bind 0.0.0.0:7400 "
	for _, tt := range []struct{ env, args, want string }{
		{"", "--secret-file key --bind 0.0.0.0:7400", ""},
		{"", "--secret-file key --tls-cert pki/node.crt --tls-key pki/node.key --api-token-file key --api 0.0.0.0:7480", ""},
		{"", files + "--id n1 --advertise a.miw.example:7400", ""},
		{"", files + "--tls-shared-name a.miw.example", ""},
		{"", "--bind 0.0.0.0:7400", "set --secret-file"},
		{"", "--secret-file short", "needs at least 32"},
		{"", "--secret-file key --gossip-key-file key", "--gossip-key-file cannot be combined"},
		{"", "--secret-file key --tls-cert pki/node.crt --tls-key pki/ca.key", "does not match"},
		{"MIW_SECRET=x", "--secret-file key", "both set"},
		{"MIW_SECRET=" + c.path("key"), "", "use MIW_SECRET_FILE"},
		{"MIW_SECRET_FILE=key", "--secret-file=", "would turn off"},
		{"", files, "--id is not set"},
		{"", files + "--id n2", "not node n2"},
		{"", files + "--id n1 --advertise other.example:7400", "not for other.example"},
		{"", files + "--tls-shared-name other.example", "not valid for the shared name"},
		{"", "--data-dir key", "not a directory"},
	} {
		r := c.with(strings.Fields(tt.env)...).run(strings.Fields("start --check-config --bootstrap-expect 1 --ephemeral=false " + tt.args)...)
		if tt.want == "" {
			r.ends(0)
		} else {
			r.ends(2).complains(tt.want)
		}
	}
	if _, err := os.Stat(c.path(settings.DefaultDataDir)); !os.IsNotExist(err) {
		t.Errorf("--check-config made the data directory: %v", err)
	}

	// The ID comes from the data directory, also while its node runs.
	c.startNode("a", "--bind", "127.0.0.1:0", "--id", "n1")
	c.run(strings.Fields("start --check-config --data-dir a --advertise a.miw.example:7400 " + files)...).ends(0)
	c.run("start", "--check-config", "--data-dir", "a", "--id", "n2").ends(2).complains("belongs to node n1")
}
