package browsertest

import (
	"path/filepath"
	"regexp"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

// TestPauseSingleton uses miwnode ui, which forwards only the routes that it lists.
func TestPauseSingleton(t *testing.T) {
	t.Parallel()
	c := startCluster(t, "--singleton", "mail/send=sleep 3600", "--singleton", "billing=false")
	p := newTab(t)
	next := run(t, "ui", "--data-dir", filepath.Join(c.dir, "node-1"))
	defer p.do(chromedp.Navigate("about:blank")) // before the server stops
	p.do(chromedp.Navigate(next(`http://\S+`)))
	p.see(".connection", "Live")
	for _, step := range []func(*testing.T, *cluster, *tab){pauseFailing, pauseAndResume, pauseSlots, offerNoPause} {
		step(t, c, p)
	}
}

// A singleton that fails at once has no lease for most of the time.
func pauseFailing(_ *testing.T, _ *cluster, p *tab) {
	p.see(".problems.work", "failing billing")
	p.visit("#/leases/billing")
	p.see(".reasons", "Its last run failed")
	p.act("Pause billing")
	p.see("dl", "State paused Owner none")
}

func pauseAndResume(t *testing.T, c *cluster, p *tab) {
	note := "by dashboard: " + regexp.QuoteMeta(markupText)
	p.visit("#/leases/mail%2Fsend")
	p.see(".reasons", `node-\d has held mail/send`)
	p.open("Pause mail/send")
	p.see("dialog p", `until it is resumed\.$`)
	p.press(markupText + kb.Enter)
	p.gone("dialog")
	p.see("dl", "State paused Owner none Paused .*"+note+"$")
	p.see(".reasons", "It was paused .*"+note)
	p.see(".labels", "mail/send$")
	p.seeTip("^mail/send: no owner since") // hatching would have a tooltip of its own
	p.gone(markupElements)
	p.screenshot("paused-singleton")
	if owner := c.owners()["mail/send"]; owner != "" {
		t.Errorf("%s holds the paused singleton", owner)
	}

	p.visit("#/")
	p.see(".problems", "paused mail/send It was paused "+note)
	p.gone(".problems.work, " + markupElements)
	p.screenshot("paused-overview")

	reader := newTab(t)
	reader.signIn(c.url("node-2")+"/ui/#/leases/mail%2Fsend", readToken)
	reader.see(".reasons", "It was paused .*"+note)
	reader.gone(".heading button")
	reader.do(chromedp.Navigate("about:blank"))

	p.visit("#/leases")
	p.see("tr", "^mail/send .*"+note)
	p.gone(markupElements)
	p.screenshot("paused-leases")
	p.act("Resume mail/send")
	p.see("tr", "^mail/send held node-")
}

func pauseSlots(t *testing.T, c *cluster, p *tab) {
	run(t, "exec", "--data-dir", filepath.Join(c.dir, "node-2"), "--key", "export", "--limit", "2", "--", "sleep", "3600")
	p.visit("#/leases/export%230")
	p.act("Pause export")
	p.see("dl", "State paused Owner none")
	p.see(".heading .controls", "^Resume$")
}

func offerNoPause(t *testing.T, c *cluster, p *tab) {
	run(t, "exec", "--data-dir", filepath.Join(c.dir, "node-2"), "--key", "migrate", "--once", "--", "sleep", "3600")
	p.visit("#/leases/migrate")
	p.see(".reasons", "acquired the key.* Nobody waits for the key")
	p.see(".heading .controls", "^Move$")
}

// TestMoveSingleton uses miwnode ui.
func TestMoveSingleton(t *testing.T) {
	t.Parallel()
	c := startCluster(t, "--singleton", "mail/send=sleep 3600")
	p := newTab(t)
	next := run(t, "ui", "--data-dir", filepath.Join(c.dir, "node-1"))
	defer p.do(chromedp.Navigate("about:blank")) // before the server stops
	p.do(chromedp.Navigate(next(`http://\S+`)))
	p.see(".connection", "Live")
	p.visit("#/leases/mail%2Fsend")
	p.open("Move mail/send")
	target := p.see("dialog option:checked", `node-\d`)[0]
	former := c.owners()["mail/send"]
	p.confirm()
	p.see("dl", "Owner "+target)
	p.see("tr", former+` moved ?by dashboard: singleton move \d`)
	p.visit("#/")
	p.see("tr", "^"+target+` alive .* state \d+ \S+ 1 \d+ Drain`)
	p.screenshot("moved-singleton")
}
