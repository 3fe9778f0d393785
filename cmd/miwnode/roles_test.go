//go:build unix

package main

import (
	"context"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/client"
)

func TestRoles_Settings(t *testing.T) {
	c := newCLI(t)
	c.write("one", "0123456789abcdef")
	c.write("same", "0123456789abcdef")
	c.write("short", "abc")
	check := func(c *commandLine, args ...string) result {
		return c.run(append([]string{"start", "--check-config", "--api=127.0.0.1:0"}, args...)...)
	}
	check(c, "--api-read-token-file=one").ends(0)
	check(c, "--api-client-token-file=short").ends(2).complains("--api-client-token-file", "short holds 3 characters")
	check(c.with("MIW_API_TOKEN_FILE=one"), "--api-read-token-file=same").ends(2).
		complains("MIW_API_TOKEN_FILE (one) and --api-read-token-file (same) have the same token")
	c.write("roles.yaml", "api-read-token-file: one\n")
	check(c, "--config=roles.yaml", "--config="+c.write("zone.yaml", "zone: a\n")).ends(2).complains("api-read-token-file would be lost")
}

func TestProcess_Roles(t *testing.T) {
	t.Parallel()
	c, addrs := newCLI(t), clusterAddrs(t, 2)
	c.write("read", "read-0123456789abcdef")
	c.write("client", "client-0123456789abcdef")
	n := c.startNode("n1", "--id", "n1", "--bind", addrs[0], "--api", addrs[1], "--api-read-token-file", "read", "--api-client-token-file", "client")
	addr := "http://" + addrs[1]
	as := func(t *testing.T, role string) *commandLine {
		return c.in(t).with("MIW_ADDR="+addr, "MIW_API_TOKEN_FILE="+c.path(role))
	}
	c.with("MIW_ADDR=" + addr).run("status").ends(1).complains("unauthenticated")
	if status := n.commandLine.run("status").ends(0); strings.Contains(status.out+status.errOut, "has no token") {
		t.Errorf("the node warns of an open API:\n%s%s", status.out, status.errOut)
	}

	t.Run("read", func(t *testing.T) {
		script := c.write("w.sh", "#!/bin/sh\nexec sleep 600\n")
		n.commandLine.in(t).run("worker", "create", "w", "--source", script, "--env", "PASSWORD=hunter2", "--start", "--wait").ends(0)
		read := as(t, "read")
		for _, line := range []string{"status", "members", "instances", "leases", "groups", "schedules", "jobs", "history", "why w", "plan workers"} {
			read.run(strings.Fields(line)...).ends(0)
		}
		read.run("workers").ends(0).shows("environment values, config and error messages are hidden")
		read.run("worker", "show", "w").ends(0).shows("PASSWORD=(hidden)", "are hidden")
		for _, line := range []string{"drain n1", "worker stop w", "worker create x --source w.sh", "backup out", "exec --key k -- true"} {
			read.run(strings.Fields(line)...).ends(1).complains("permission denied: the token has the role read", "use a token with the role admin")
		}
	})

	t.Run("exec", func(t *testing.T) {
		exec := as(t, "client")
		holder := exec.start("exec", "--key", "k", "--ttl", "1m", "--", "sh", "-c", "echo running; exec sleep 600")
		holder.says("running")
		waiter := exec.start("exec", "--key", "k", "--", "true")
		waiter.says("holds it")
		holder.signal(syscall.SIGKILL) // the guard closes the session, long before its TTL
		waiter.ends(0)
		n.commandLine.in(t).run("history", "--key", "k").ends(0).shows("closed")
		exec.run("exec", "--key", "workers/w", "--", "true").ends(1).complains("role client", "choose another key")
	})

	t.Run("group", func(t *testing.T) {
		member := connectClient(t, client.Config{Addrs: []string{addr}, TokenFile: c.path("client"), TTL: 2 * time.Second})
		group := client.Group{Name: "g", Workloads: []client.Workload{{Key: "a"}}}
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		defer cancel()
		if err := member.PutGroup(ctx, group); err != nil {
			t.Fatal(err)
		}
		ran := false
		err := member.Join(ctx, client.Member{Group: "g"}, func(context.Context, string, *client.Lease) error {
			defer cancel()
			ran = true
			if err := member.PutGroup(t.Context(), group); err != nil {
				t.Errorf("PutGroup while the group runs: %v", err)
			}
			return nil
		})
		if err != nil || !ran {
			t.Errorf("Join returned %v; the workload ran: %t", err, ran)
		}
	})
}
