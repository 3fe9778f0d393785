package main

import (
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/describe"
	"github.com/miwnode/miwnode/internal/wire"
)

// invoicesCrontab has an entry that fails until the file "paid" exists.
func invoicesCrontab(c *commandLine) string {
	return "HOME=" + c.dir + `
MIW_CRON_RETRIES=3
MIW_CRON_RETRY_DELAY=1h
# name: invoices
0 6 L 2 * echo $MIW_DUE >>due; test -e paid
`
}

func isRetrying(s wire.Schedule) bool { return s.Status == "retrying" }

func TestProcess_RetryAndRepeat(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	c.write("crontab", invoicesCrontab(c))
	n := c.startNode("data", "--crontab", "crontab")
	n.schedule("invoices", "has an owner", isIdle)
	for _, due := range []string{"", "yesterday", "2024-02-29", "2024-02-29 06:00:00"} {
		n.commandLine.run("trigger", "invoices", "--due", due).ends(2).complains("--due must be a time with its zone")
	}
	n.commandLine.run("trigger", "invoices", "--due", "2024-02-28T06:00:00Z").ends(2).complains("2023-02-28T06:00:00Z and 2024-02-29T06:00:00Z")
	n.commandLine.run("trigger", "invoices", "--due", "2024-02-29 06:00:00Z").ends(0).shows("invoices: triggered for 2024-02-29T06:00:00Z (see miwnode schedules invoices ")
	n.schedule("invoices", "fails", isRetrying)

	n.signal(syscall.SIGKILL)
	n.ends(-1)
	n.again()
	n.ready()
	s := n.schedule("invoices", "keeps its retry", isRetrying)
	const retry = "attempt 2 of the run due at 2024-02-29 06:00:00Z"
	n.commandLine.run("schedules").ends(0).shows("retrying", "failed", describe.WholeSeconds(s.RetryAt))
	n.commandLine.run("trigger", "invoices", "--due", "2023-02-28T07:00:00+01:00").ends(0).shows("after the pending retry")
	n.commandLine.run("schedules", "invoices").ends(0).shows(describe.WholeSeconds(s.RetryAt)+", "+retry, "to repeat 2023-02-28 06:00:00Z", "(manual)")

	n.commandLine.run("pause", "invoices").ends(0)
	if out := n.commandLine.run("schedules").ends(0).out; strings.Contains(out, describe.WholeSeconds(s.RetryAt)) {
		t.Errorf("a paused schedule has a next run:\n%s", out)
	}
	n.commandLine.run("resume", "invoices").ends(0)

	c.write("paid", "")
	n.commandLine.run("trigger", "invoices").ends(0).shows("triggered " + retry)
	n.schedule("invoices", "succeeds", counted("succeeded", 2))
	if got, want := strings.Fields(c.contents("due")), []string{"2024-02-29T06:00:00Z", "2024-02-29T06:00:00Z", "2023-02-28T06:00:00Z"}; !slices.Equal(got, want) {
		t.Errorf("the runs were due at %v, want %v", got, want)
	}
}
