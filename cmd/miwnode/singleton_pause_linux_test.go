package main

import (
	"testing"

	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func TestPause_Singleton(t *testing.T) {
	n := newCLI(t).startNode("a", "--bind", "127.0.0.1:0", "--singleton", "mail/out=sleep 100", "--singleton", "twin=sleep 100")
	run := n.commandLine.run
	await := func(key string, held bool) {
		t.Helper()
		eventually(t, "the lease of "+key+" changes", func() bool { node, _ := n.holder(key); return node != "" == held })
	}
	await("mail/out", true)
	await("twin", true)
	run("exec", "--once", "--key", "migrate", "--", "true").ends(0)
	run("exec", "--wait", "1m", "--key", "lock", "--", "true").ends(0)
	for _, verb := range []string{"pause", "resume", "why"} {
		run(verb, "migrate").ends(1).complains("it is a Once")
		run(verb, "lock").ends(1).complains("a lock")
		run(verb, "mail/uot").ends(1).complains("no singleton")
		run(verb, "mail/uot", "--singleton").ends(1).complains("no singleton")
	}
	run("resume", "mail/out").ends(0)

	run("pause", "mail/out", "--by", "ann", "--reason", "it sends twice").ends(0)
	await("mail/out", false)
	for _, args := range [][]string{{"why", "mail/out"}, {"status"}, {"leases"}, {"leases", "--key", "mail/out"}} {
		run(args...).ends(0).shows("by ann: it sends twice")
	}
	run("resume", "mail/out").ends(0)
	await("mail/out", true)

	slot := n.commandLine.start("exec", "--key", "pool", "--limit", "2", "--", "sh", "-c", `echo up >"$0"; exec sleep 100`, n.commandLine.write("up", ""))
	eventually(t, "the command runs", func() bool { return n.commandLine.contents("up") != "" })
	run("pause", "pool").ends(0)
	slot.ends(cli.ExitLeaseLost)

	n.do("PUT", "/v1/groups/g", wire.PutGroupRequest{Workloads: []wire.WorkloadRequest{{Key: "twin"}}}, nil)
	run("pause", "twin").ends(0).says("using g/twin; add --singleton")
	run("why", "twin", "--singleton").ends(0).shows("is active")
	run("pause", "twin", "--singleton").ends(0)
	await("twin", false)
}
