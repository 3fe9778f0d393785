package main

import (
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/fsm"
)

// invoicesCrontab has an entry that fails until the file "paid" exists.
func invoicesCrontab(c *cli) string {
	return "HOME=" + c.dir + `
MIW_CRON_RETRIES=3
MIW_CRON_RETRY_DELAY=1h
# name: invoices
0 6 L 2 * echo $MIW_DUE >>due; test -e paid
`
}

func isRetrying(s api.Schedule) bool { return s.Status == "retrying" }

func TestProcess_RetryAndRepeat(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	c.write("crontab", invoicesCrontab(c))
	n := c.startNode("data", "--crontab", "crontab")
	n.schedule("invoices", "has an owner", isIdle)
	for _, due := range []string{"", "yesterday", "2024-02-29", "2024-02-29 06:00:00"} {
		n.cli.run("trigger", "invoices", "--due", due).ends(2).complains("--due must be a time with its zone")
	}
	n.cli.run("trigger", "invoices", "--due", "2024-02-28T06:00:00Z").ends(2).complains("2023-02-28T06:00:00Z and 2024-02-29T06:00:00Z")
	n.cli.run("trigger", "invoices", "--due", "2024-02-29 06:00:00Z").ends(0).shows("invoices: triggered for 2024-02-29T06:00:00Z (see miwnode schedules invoices ")
	n.schedule("invoices", "fails", isRetrying)

	n.signal(syscall.SIGKILL)
	n.ends(-1)
	n.again()
	n.ready()
	s := n.schedule("invoices", "keeps its retry", isRetrying)
	const retry = "attempt 2 of the run due at 2024-02-29 06:00:00Z"
	n.cli.run("schedules").ends(0).shows("retrying", "failed", wholeSeconds(s.RetryAt))
	n.cli.run("trigger", "invoices", "--due", "2023-02-28T07:00:00+01:00").ends(0).shows("after the pending retry")
	n.cli.run("schedules", "invoices").ends(0).shows(wholeSeconds(s.RetryAt)+", "+retry, "to repeat 2023-02-28 06:00:00Z", "(manual)")

	n.cli.run("pause", "invoices").ends(0)
	if out := n.cli.run("schedules").ends(0).out; strings.Contains(out, wholeSeconds(s.RetryAt)) {
		t.Errorf("a paused schedule has a next run:\n%s", out)
	}
	n.cli.run("resume", "invoices").ends(0)

	c.write("paid", "")
	n.cli.run("trigger", "invoices").ends(0).shows("triggered " + retry)
	n.schedule("invoices", "succeeds", counted("succeeded", 2))
	if got, want := strings.Fields(c.contents("due")), []string{"2024-02-29T06:00:00Z", "2024-02-29T06:00:00Z", "2023-02-28T06:00:00Z"}; !slices.Equal(got, want) {
		t.Errorf("the runs were due at %v, want %v", got, want)
	}
}

// Beside a member of an earlier release, calendar days work, and retries and repeats are refused
// whichever node leads. Once that member is upgraded, the first retry ends the upgrade delay.
func TestProcess_RetryBesideEarlierRelease(t *testing.T) {
	t.Parallel()
	eachRollbackTarget(t, func(t *testing.T, r pastRelease) {
		c := newCLI(t)
		c.binary = buildRelease(t, r.name)
		nodes := c.startCluster(3)
		old, n := nodes[0], nodes[1]
		if r.delaysUpgrades() {
			old.cli.run("upgrade", "finalize").ends(0).shows(finalAt(r.version))
		}
		c.write("crontab", invoicesCrontab(c))
		upgrade := func(p *nodeProcess) {
			p.signal(syscall.SIGTERM)
			p.ends(0)
			p.cli.binary, p.args = "", append(p.args, "--crontab", "crontab")
			p.again()
			p.ready()
		}
		upgrade(n)
		upgrade(nodes[2])
		old.schedule("invoices", "has an owner", isIdle)
		repeat := []string{"trigger", "invoices", "--due", "2024-02-29T06:00:00Z"}
		n.cli.run(append(repeat, "--data-dir", old.dir)...).ends(1).complains("upgrade every node first")
		for i, leader := range []*nodeProcess{old, n} {
			makeLeader(t, leader, nodes)
			n.cli.run(repeat...).ends(1).complains("upgrade it first")
			old.cli.run("trigger", "invoices").ends(0)
			s := old.schedule("invoices", "fails", counted("failed", uint64(i+1)))
			if why := s.LastRun.Detail; !strings.Contains(why, " (not retried: ") || !strings.HasSuffix(why, "upgrade it first)") {
				t.Errorf("the failure is recorded as %q", why)
			}
		}
		old.cli.run("schedules").ends(0).shows("0 6 L 2 *", "idle")

		upgrade(old)
		if v := old.status().Version; v != r.version {
			t.Errorf("the cluster is at state version %d before a retry", v)
		}
		n.cli.run("trigger", "invoices").ends(0)
		old.schedule("invoices", "waits for its retry", isRetrying)
		if v := old.status().Version; v != fsm.Version {
			t.Errorf("the cluster is at state version %d after a retry", v)
		}
	})
}
