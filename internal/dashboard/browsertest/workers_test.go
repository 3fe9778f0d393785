package browsertest

import (
	"os"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"

	"github.com/chromedp/chromedp"
)

func TestTimeline_FailingWorker(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	repaired := filepath.Join(t.TempDir(), "repaired")
	c.createWorker("import", `test -e "$1" || exit 3`, object{"start": true, "restart": "always", "args": []string{repaired}})
	p := newTab(t)
	p.signIn(c.url("node-1")+"/ui/", adminToken)
	p.see(".problems", "failing workers/import .* times in a row")
	p.visit("#/timeline?q=import")
	p.see(".labels", "instances workers/import$")
	p.seeTip(`^workers/import: failing on node-\d since .* in a row.*code 3`)
	if !p.painted("bad-bg") {
		t.Error("a worker that always fails is not hatched")
	}
	p.screenshot("failing-worker")

	check(t, os.WriteFile(repaired, nil, 0o600))
	p.seeTip(`^workers/import: failing on node-\d \d[^,]* to .*code 3`)
	p.seeTip(`^workers/import on node-\d`)
	p.checkLogs("willReadFrequently")

	reader := newTab(t)
	reader.signIn(c.url("node-2")+"/ui/#/timeline?q=import", readToken)
	reader.see(".labels", "instances workers/import$")
	reader.seeTip(`^workers/import: failing`)
	hatchSeriesOfFailures(t, p)
}

// The first series began before the runs that are kept, and ends with its grant. The second ends
// with a recovery, and the third has not ended.
func hatchSeriesOfFailures(t *testing.T, p *tab) {
	got := eval[string](p, `import("./app/runs.js").then(({restartBars}) => {
		const time = (ms) => new Date(ms).toISOString();
		const recent = [[20, 1], [25, 1], [50, 2], [55, 2], [60, 2, "recovered"], [80, 2]].map(([at, token, outcome = "failed"]) => ({at: time(at), token, outcome}));
		const grants = [{token: 1, granted_at: time(0), ended_at: time(30)}, {token: 2, granted_at: time(40)}];
		return restartBars("w", recent, grants, {since: time(10)}, 100).map(({a, b}) => a + "-" + b).join(" ");
	})`)
	if want := "10-30 50-60 80-100"; got != want {
		t.Errorf("the hatching covers %s, want %s", got, want)
	}
}

func TestWorkerOutput(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	proceed := filepath.Join(t.TempDir(), "proceed")
	worker := c.createWorker("import", `seq 300; printf '%0500d\n%s\033[31m\n' 0 "$1"
		until test -e "$2"; do sleep 0.1; done; echo connecting
		while test -e "$2"; do sleep 0.1; done; echo no database >&2; exit 3`,
		object{"restart": "never", "args": []string{markupText, proceed}})
	p := newTab(t)
	p.signIn(c.url("node-1")+"/ui/#/workers/"+worker, readToken)
	p.see("section", "^Recent output Only an admin token")
	p.click("header button:nth-of-type(2)") // Sign out
	p.enterToken(adminToken)
	p.see("section", "^Recent output There is no recent output")
	p.see("dl", "State stopped")
	p.act("Start import")
	owner := p.see("dl", `Owner (node-\d)`)[1]

	next := run(t, "ui", "--data-dir", filepath.Join(c.dir, c.other(owner)))
	defer p.do(chromedp.Navigate("about:blank")) // before the server stops
	p.do(chromedp.Navigate(next(`http://\S+`)))
	p.see(".connection", "Live")
	p.visit("#/workers/" + worker)
	p.see(".output", owner+" stdout "+regexp.QuoteMeta(markupText+`\u001b[31m`)+"$")
	p.gone(markupElements)
	check(t, os.WriteFile(proceed, nil, 0o600)) // causes no event
	p.see(".output", "stdout connecting$")
	check(t, os.Remove(proceed))
	p.see("dl", "State failed")
	p.see(".output", "stderr no database")
	if n := len(p.texts(".output samp")); n != 200 {
		t.Errorf("the page shows %d lines, want 200", n)
	}
	for name, width := range map[string]int64{"output": 1280, "narrow-output": 380} {
		p.resize(width, 800)
		if !eval[bool](p, `((box) => box.scrollWidth <= box.clientWidth && box.firstChild.getBoundingClientRect().bottom <= box.getBoundingClientRect().bottom)(document.querySelector(".output"))`) {
			t.Errorf("at %d px, the output is too wide or its last line is out of view", width)
		}
		p.screenshot(name)
	}

	c.stop(owner, syscall.SIGKILL)
	p.see("section", "(?i)^Recent output There is no recent output.* "+owner)
	p.screenshot("missing-output")
}
