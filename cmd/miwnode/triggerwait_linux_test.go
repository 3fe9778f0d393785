package main

import (
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/internal/wire"
)

func isRunning(s wire.Schedule) bool { return s.Status == "running" }

func TestProcess_TriggerWait(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	c.write("crontab", invoicesCrontab(c)+`MIW_CRON_RETRIES=0
# name: report
0 6 * * * echo $MIW_DUE >>reported; test $MIW_DUE != 2024-01-03T06:00:00Z
`)
	n := c.startNode("data", "--crontab", "crontab")
	cli := n.commandLine
	n.schedule("invoices", "has an owner", isIdle)
	n.schedule("report", "has an owner", isIdle)
	cli.run("trigger", "report", "--wait=0s").ends(2).complains("positive duration")
	cli.run("trigger", "nothing", "--wait").ends(1).complains("no schedule")

	t.Log("a loop backfills")
	dues := []string{"2024-01-01T06:00:00Z", "2024-01-02T06:00:00Z", "2024-01-03T06:00:00Z"}
	cli.run("trigger", "report", "--due", dues[0], "--wait").ends(0).shows("report: attempt 1 of the run due at 2024-01-01 06:00:00Z succeeded")
	cli.run("trigger", "schedules/report", "--due", dues[1], "--wait=1m").ends(0)
	cli.run("trigger", "report", "--due", dues[2], "--wait").ends(1).complains("2024-01-03 06:00:00Z failed", "exited, code 1")
	if got := strings.Fields(c.contents("reported")); !slices.Equal(got, dues) {
		t.Errorf("the runs were due at %v, want %v", got, dues)
	}

	t.Log("a timeout, a signal and a pause end the wait for a retry")
	cli.run("trigger", "invoices", "--wait=500ms").ends(124).says("wait timed out", "the trigger still applies")
	n.schedule("invoices", "fails", isRetrying)
	p := cli.start("trigger", "invoices", "--wait")
	p.says("attempt 2 of the run")
	p.signal(syscall.SIGINT)
	p.ends(130)
	p = cli.start("trigger", "invoices", "--wait")
	p.says("attempt 3 of the run")
	cli.run("pause", "invoices").ends(0)
	p.ends(1)
	p.says("the schedule is paused")
	cli.run("trigger", "invoices", "--wait").ends(1).complains("resume it first")
	cli.run("resume", "invoices").ends(0)

	t.Log("the wait outlasts a restart of the node")
	p = cli.start("trigger", "invoices", "--due", "2024-02-29T06:00:00Z", "--wait")
	n.schedule("invoices", "is triggered", func(s wire.Schedule) bool { return !s.TriggeredDue.IsZero() })
	n.signal(syscall.SIGKILL)
	n.ends(-1)
	p.says("the state of the run is unknown")
	n.again()
	n.ready()
	n.schedule("invoices", "keeps its retry", isRetrying)
	c.write("paid", "")
	cli.run("trigger", "invoices", "--wait").ends(0).shows("attempt 4 of the run")
	p.ends(0)
	p.says("attempt 1 of the run due at 2024-02-29 06:00:00Z succeeded")
}

// The leader dies during two runs, of which one is retried.
func TestProcess_TriggerWaitForLostRuns(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	const command = "@yearly until [ -e go ]; do sleep 0.05; done\n"
	c.write("crontab", "HOME="+c.dir+"\n# name: once\n"+command+"MIW_CRON_RETRY_LOST=1\n# name: again\n"+command)
	nodes := c.startCluster(3, "--crontab", "crontab", "--session-ttl", "5s")
	owner := leader(t, nodes)
	n := nodes[slices.IndexFunc(nodes, func(n *nodeProcess) bool { return n != owner })]
	waits := map[string]*running{}
	for _, name := range []string{"once", "again"} {
		n.schedule(name, "has an owner", isIdle)
		eventually(t, name+" is pinned", func() bool { return n.commandLine.run("pin", name, "--to", id(owner)).code == 0 })
		n.schedule(name, "has moved", func(s wire.Schedule) bool { return s.NodeID == id(owner) })
		waits[name] = n.commandLine.start("trigger", name, "--wait")
		n.schedule(name, "runs", isRunning)
	}
	owner.signal(syscall.SIGKILL)
	waits["once"].ends(75)
	waits["once"].says("was lost on " + id(owner))
	c.write("go", "")
	waits["again"].ends(0)
	waits["again"].says("attempt 2 of the run")
}
