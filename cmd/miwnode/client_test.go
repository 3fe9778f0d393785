package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/client"
	"github.com/miwnode/miwnode/internal/platform/bootclock"
	"github.com/miwnode/miwnode/internal/platform/sysproc"
	"github.com/miwnode/miwnode/transport"
)

// These tests run package client against node processes. They are here because this test
// binary can act as miwnode.

// clientProgram is a user of package client that holds the key "solo" and is a member of the
// group "shards". It prints a line for each step of its work.
func clientProgram() error {
	cfg, err := client.FromEnv()
	if err != nil {
		return err
	}
	cfg.TTL = 3 * time.Second
	c, err := client.New(cfg)
	if err != nil {
		return err
	}
	work := func(ctx context.Context, _ string, l *client.Lease) error {
		for at := bootclock.Now(); l.Valid(); at = bootclock.Now() {
			fmt.Printf("step %s %d %d\n", l.Key(), l.Token(), at)
			<-time.After(20 * time.Millisecond)
		}
		<-ctx.Done()
		fmt.Printf("stops %s: %v\n", l.Key(), context.Cause(ctx))
		return nil
	}
	go func() {
		for {
			if l, err := c.Acquire(context.Background(), "solo"); err == nil {
				_ = work(l.Context(), "", l)
				_ = l.Release(context.Background())
			}
		}
	}()
	return c.Join(context.Background(), client.Member{Group: "shards"}, work)
}

func init() {
	if os.Getenv("MIW_TEST_CLIENT") != "" {
		fmt.Println(clientProgram())
		os.Exit(1)
	}
}

// clientRig is a cluster, and a record of the work of its clients.
type clientRig struct {
	t           *testing.T
	commandLine *commandLine
	nodes       []*nodeProcess
	addrs       map[*nodeProcess]string
	cfg         client.Config // the credentials
	fault       syscall.Signal

	mu      sync.Mutex
	grants  map[string][]grantStart  // by key
	running map[string]*client.Lease // the workloads that run in this process
}

type grantStart struct {
	token uint64
	at    time.Duration
}

// newClientRig starts three nodes. Clients reach them through their sockets or, if secure,
// over TLS with a client token.
func newClientRig(t *testing.T, fault syscall.Signal, secure bool) *clientRig {
	c := newCLI(t)
	r := &clientRig{t: t, commandLine: c, fault: fault, addrs: map[*nodeProcess]string{}, grants: map[string][]grantStart{}, running: map[string]*client.Lease{}}
	if secure {
		c.run("keygen", "--out", "gossip.key").ends(0)
		c.run("keygen", "--out", "api.token").ends(0)
		c.run("cert", "ca", "--out", "pki").ends(0)
		r.cfg = client.Config{TokenFile: c.path("api.token"), TLSCA: c.path("pki/" + transport.CACertFile)}
	}
	addrs := clusterAddrs(t, 6)
	for i, id := range []string{"n1", "n2", "n3"} {
		args := []string{"--id", id, "--bind", addrs[i], "--bootstrap-expect", "3", "--session-ttl", "3s", "--join", addrs[(i+1)%3], "--join", addrs[(i+2)%3]}
		addr := filepath.Join(c.path(id), api.SocketName)
		if secure {
			host, _, _ := strings.Cut(addrs[i], ":")
			dir := "pki/" + id + "/"
			c.run("cert", "node", "--ca", "pki", "--id", id, "--host", host, "--out", dir).ends(0)
			args = append(args, "--api", addrs[3+i], "--api-client-token-file", "api.token", "--gossip-key-file", "gossip.key",
				"--tls-ca", dir+transport.CACertFile, "--tls-cert", dir+transport.NodeCertFile, "--tls-key", dir+transport.NodeKeyFile)
			addr = "https://" + addrs[3+i]
		}
		r.nodes = append(r.nodes, c.launchNode(id, args...))
		r.addrs[r.nodes[i]] = addr
	}
	for _, n := range r.nodes {
		n.ready()
	}
	return r
}

// from returns the addresses of all nodes, beginning with that of n.
func (r *clientRig) from(n *nodeProcess) []string {
	addrs := []string{r.addrs[n]}
	for _, o := range r.others(n) {
		addrs = append(addrs, r.addrs[o])
	}
	return addrs
}

func (r *clientRig) others(n *nodeProcess) []*nodeProcess {
	return slices.DeleteFunc(slices.Clone(r.nodes), func(o *nodeProcess) bool { return o == n })
}

func (r *clientRig) connect(ttl time.Duration, addrs ...string) *client.Client {
	cfg := r.cfg
	cfg.TTL, cfg.Addrs = ttl, addrs
	return connectClient(r.t, cfg)
}

func connectClient(t *testing.T, cfg client.Config) *client.Client {
	t.Helper()
	c, err := client.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func (r *clientRig) acquire(c *client.Client, key string) *client.Lease {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.t.Context(), limit)
	defer cancel()
	l, err := c.Acquire(ctx, key)
	if err != nil {
		r.t.Fatalf("acquire %s: %v", key, err)
	}
	r.record(l)
	return l
}

func (r *clientRig) record(l *client.Lease) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.grants[l.Key()] = append(r.grants[l.Key()], grantStart{l.Token(), bootclock.Now()})
}

// join adds a member in this process, which fails the test if its runs overlap with another's.
func (r *clientRig) join(c *client.Client) {
	var wg sync.WaitGroup
	r.t.Cleanup(wg.Wait)
	wg.Go(func() {
		err := c.Join(r.t.Context(), client.Member{Group: "shards"}, func(ctx context.Context, workload string, l *client.Lease) error {
			r.record(l)
			r.mu.Lock()
			if other := r.running[workload]; other != nil {
				r.t.Errorf("%s runs with the tokens %d and %d", workload, other.Token(), l.Token())
			}
			r.running[workload] = l
			r.mu.Unlock()
			<-ctx.Done()
			<-time.After(100 * time.Millisecond)
			r.mu.Lock()
			defer r.mu.Unlock()
			delete(r.running, workload)
			return nil
		})
		if err != nil {
			r.t.Errorf("join: %v", err)
		}
	})
}

func (r *clientRig) awaitWorkloads(n int) {
	r.t.Helper()
	eventually(r.t, "all workloads run in this process", func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		valid := 0
		for _, l := range r.running {
			if l.Valid() {
				valid++
			}
		}
		return valid == n
	})
}

// restore undoes the fault.
func (r *clientRig) restore(nodes ...*nodeProcess) {
	for _, n := range nodes {
		if r.fault == syscall.SIGKILL {
			<-n.done
			n.again()
		} else {
			n.signal(sysproc.SIGCONT)
		}
	}
	for _, n := range r.nodes {
		n.ready()
	}
}

// survives checks that a lease outlasts the fault of the node through which it was taken.
func (r *clientRig) survives(n *nodeProcess) {
	c := r.connect(30*time.Second, r.from(n)...)
	l := r.acquire(c, "kept")
	n.signal(r.fault)
	before := bootclock.Now() + l.Remaining()
	eventually(r.t, "the lease is renewed through another node", func() bool { return bootclock.Now()+l.Remaining() > before+time.Second })
	if _, err := c.Acquire(r.t.Context(), "kept", client.Try()); !errors.Is(err, client.ErrHeld) || l.Context().Err() != nil {
		r.t.Fatalf("a second acquire got %v; the lease ended with %v", err, context.Cause(l.Context()))
	}
	if _, token := r.others(n)[0].holder("kept"); token != l.Token() {
		r.t.Errorf("the key has token %d, want %d", token, l.Token())
	}
	if err := l.Release(r.t.Context()); err != nil {
		r.t.Error(err)
	}
	r.restore(n)
}

func (r *clientRig) wantLost(l *client.Lease) {
	r.t.Helper()
	if cause := context.Cause(l.Context()); !errors.Is(cause, client.ErrLost) {
		r.t.Fatalf("the context of %s has the cause %v, want ErrLost", l.Key(), cause)
	}
}

// checkSteps checks that the program made no step after a later grant of the key had started.
func (r *clientRig) checkSteps(output string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	succeeded := map[string]bool{}
	for line := range strings.Lines(output) {
		var key string
		var step grantStart
		if _, err := fmt.Sscanf(line, "step %s %d %d\n", &key, &step.token, &step.at); err != nil {
			continue
		}
		for _, next := range r.grants[key] {
			if next.token > step.token {
				succeeded[key] = true
				if next.at <= step.at {
					r.t.Fatalf("%s: a step under token %d came %v after token %d started", key, step.token, step.at-next.at, next.token)
				}
			}
		}
	}
	if len(succeeded) != 3 {
		r.t.Errorf("the keys %v changed hands, want all three", succeeded)
	}
}

func TestProcess_Client(t *testing.T) {
	t.Parallel()
	t.Run("kill -9 over unix sockets", func(t *testing.T) {
		t.Parallel()
		r := newClientRig(t, syscall.SIGKILL, false)
		defer r.stop()
		t.Run("faults", r.faults)
	})
	t.Run("SIGSTOP over TLS", func(t *testing.T) {
		t.Parallel()
		r := newClientRig(t, sysproc.SIGSTOP, true)
		defer r.stop()
		addrs := r.from(r.nodes[0])
		for want, cfg := range map[string]client.Config{
			"unauthenticated": {Addrs: addrs, TLSCA: r.cfg.TLSCA, Token: "not-the-token"},
			"certificate":     {Addrs: addrs, TokenFile: r.cfg.TokenFile},
		} {
			if _, err := connectClient(t, cfg).Acquire(t.Context(), "k", client.WaitAtMost(limit)); !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("got %v, want an error with %q", err, want)
			}
		}
		t.Run("faults", r.faults)
	})
}

// stop ends all nodes together. One at a time, the last would wait for a quorum.
func (r *clientRig) stop() {
	for _, n := range r.nodes {
		_ = n.cmd.Process.Signal(syscall.SIGTERM)
	}
}

// faults hits a client process, a follower, the leader and a majority in turn, while a group
// runs. It is a subtest so that its clients close before the nodes stop.
func (r *clientRig) faults(t *testing.T) {
	r.t = t
	follower := r.others(leader(t, r.nodes))[0]
	patient := r.connect(30*time.Second, r.from(follower)...)
	if err := patient.PutGroup(t.Context(), client.Group{Name: "shards", Workloads: []client.Workload{{Key: "a"}, {Key: "b"}}}); err != nil {
		t.Fatal(err)
	}
	program := r.commandLine.in(t).with("MIW_TEST_CLIENT=1", "MIW_ADDR="+strings.Join(r.from(follower), ","), "MIW_API_TOKEN_FILE="+r.cfg.TokenFile, "MIW_TLS_CA="+r.cfg.TLSCA).start()
	for _, key := range []string{"solo", "shards/a", "shards/b"} {
		program.says("step " + key)
	}

	// The program fails, and so does the only node that another client knows.
	stranded := r.acquire(r.connect(3*time.Second, r.addrs[follower]), "stranded")
	program.signal(r.fault)
	follower.signal(r.fault)
	r.join(r.connect(3*time.Second, r.from(follower)...))
	r.join(r.connect(4*time.Second, r.from(r.others(follower)[0])...))
	r.acquire(patient, "stranded")
	r.wantLost(stranded)
	r.acquire(patient, "solo")
	r.awaitWorkloads(2)
	if r.fault != syscall.SIGKILL {
		program.signal(sysproc.SIGCONT)
		for _, key := range []string{"solo", "shards/a", "shards/b"} {
			program.says("stops " + key + ": lease lost")
		}
		program.signal(syscall.SIGKILL)
	}
	r.restore(follower)

	r.survives(r.others(leader(t, r.nodes))[0])
	r.survives(leader(t, r.nodes))

	survivor := r.others(leader(t, r.nodes))[0]
	short := r.acquire(r.connect(3*time.Second, r.from(survivor)...), "short")
	long := r.acquire(patient, "long")
	for _, n := range r.others(survivor) {
		n.signal(r.fault)
	}
	eventually(t, "the loss is signalled without a quorum", func() bool { return short.Context().Err() != nil })
	r.wantLost(short)
	r.restore(r.others(survivor)...)
	if next := r.acquire(patient, "short"); next.Token() <= short.Token() {
		t.Errorf("token %d follows %d", next.Token(), short.Token())
	}
	if !long.Valid() {
		t.Errorf("a lease with a TTL longer than the outage ended: %v", context.Cause(long.Context()))
	}
	r.awaitWorkloads(2)
	r.checkSteps(program.text())
}
