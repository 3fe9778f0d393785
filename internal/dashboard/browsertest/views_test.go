package browsertest

import (
	"errors"
	"net/url"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

// TestViews opens every view after a rolling restart. With -screenshots, it saves each.
func TestViews(t *testing.T) {
	t.Parallel()
	c := startCluster(t, append(sampleWork(t), "--singleton", "billing=false")...)
	c.waitForSampleWork()
	worker := c.createWorker("indexer", "exec sleep 3600", object{"start": true, "env": object{"PASSWORD": "hunter2"}, "tags": object{"team": "search"}})
	c.createWorker("thumbnails", "exit 3", object{"start": true})
	c.stop("node-3", syscall.SIGTERM)
	c.start("node-3")
	c.waitForSampleWork()
	p := newTab(t)
	p.signIn(c.url("node-1")+"/ui/", adminToken)
	for _, width := range []int64{1280, 380} {
		p.resize(width, 800)
		for _, view := range []struct{ name, route, selector, pattern string }{
			{"overview", "", ".problems", `failing billing It failed .*code 1\. .*fail\w+ workers/thumbnails .*3`},
			{"timeline", "timeline", ".labels", "leader instances billing mailer .* shards/us-3 .*workers/indexer"},
			{"leases", "leases", "tr", `^mailer held node-\d .* 2$`},
			{"lease", "leases/mailer", ".reasons", `node-\d has held mailer .*( node-\d waits for it\.){2}`},
			{"groups", "groups", "tr", "^shards 6 active sticky 3$"},
			{"group", "groups/shards", "tr", "^us-3 active node-"},
			{"workload", "leases/" + url.PathEscape("shards/eu-1"), "tr", `^node-\d yes`},
			{"workers", "workers", "tr", `^indexer running node-\d exec .* team=search`},
			{"worker", "workers/" + worker, "dl", "Environment PASSWORD$"},
			{"schedules", "schedules", "tr", `^sync-accounts \w+ node-\d @every 2s`},
			{"schedule", "schedules/sync-accounts", "tr", "succeeded node-"},
			{"events", "events?type=instance.*", "tr", "instance.left node-3"},
		} {
			p.visit("#/" + view.route)
			p.see(view.selector, view.pattern)
			if got := eval[int64](p, `document.documentElement.scrollWidth`); got > width {
				t.Errorf("the %s view is %d px wide in a window of %d px", view.name, got, width)
			}
			if text := p.texts("body")[0]; slices.ContainsFunc([]string{"undefined", "NaN", "[object", "hunter2"}, func(s string) bool { return strings.Contains(text, s) }) {
				t.Errorf("the %s view reads %q", view.name, text)
			}
			p.screenshot(map[int64]string{380: "narrow-"}[width] + view.name)
		}
	}
	p.resize(1280, 800)
	agreeOnAttention(t, c, p)
	searchByKeyboard(t, p)
	followEvents(c, p)
	switchTheme(t, p)
	leakNothing(t, p)
	showRecovery(p)
}

// agreeOnAttention compares the overview of one node with miwnode status on another.
func agreeOnAttention(t *testing.T, c *cluster, p *tab) {
	p.visit("#/")
	p.see(".problems.work", "^failing billing .* failing workers/thumbnails ")
	if rows := p.texts(".problems.work li"); len(rows) != 2 {
		t.Errorf("the overview lists %q", rows)
	}
	next := run(t, "status", "--data-dir", c.dir+"/node-2")
	next(`attention +2 failing$`)
	next(`failing +billing .*code 1`)
	next(`failing +workers/\w+ \(thumbnails\) .*code 3`)
}

// showRecovery adds an automatic recovery to the status responses, because a real one takes minutes.
func showRecovery(p *tab) {
	eval[bool](p, `{
		const original = fetch;
		window.recoveredAt = new Date();
		window.fetch = async (url, options) => {
			const resp = await original(url, options);
			return !String(url).includes("v1/status") ? resp : Response.json({
				...await resp.json(), recovery_wait: "automatic recovery needs a replacement",
				last_recovery: {at: recoveredAt, node_id: "node-3", last_leader_contact: "2020-06-15T12:00:07Z"},
			}, {headers: resp.headers});
		};
		true
	}`)
	p.visit("#/")
	p.see(".problems.cluster", `Automatic recovery needs a replacement\. recovered cluster .* from node-3, which last heard from a leader at .*:07\. Later writes are lost`)
	eval[bool](p, `recoveredAt = new Date(Date.now() - 25 * 3600e3); true`)
	p.see(".problems.cluster", `needs a replacement\.$`)
}

func searchByKeyboard(t *testing.T, p *tab) {
	p.visit("#/leases")
	p.shortcut("/")
	p.press("EU-2 held")
	p.see("tbody", `^shards/eu-2 held node-\d \d+ s ago \d+ 0$`)
	p.do(chromedp.Reload()) // the search is part of the link
	p.see("tbody", `^shards/eu-2 held node-\d \d+ s ago \d+ 0$`)
	p.shortcut("/")
	p.press(kb.Tab)
	before := p.see("tbody", `\d+ s ago`)[0]
	eventually(t, func() error { // the focus survives an update
		if strings.Contains(p.texts("tbody")[0], " "+before) {
			return errors.New("the age of the grant does not advance")
		}
		return nil
	})
	p.press(kb.Enter)
	p.see("h1:focus", "^shards / eu-2")
	p.visit("#/leases?q=nothing")
	p.see(".empty", "Nothing matches “nothing”")
}

func followEvents(c *cluster, p *tab) {
	record := func(key string) {
		call[object](c, "POST", "/v1/jobs/record", object{"key": key})
		p.see("tr", "job.recorded "+key)
	}
	p.visit("#/events?q=export")
	record("export-1")
	eval[bool](p, `(document.querySelector("tbody a").focus(), true)`)
	record("export-2")
	p.see("tr:nth-child(2) a:focus", "^export-1$")

	p.click(".heading button")
	p.see(".heading button", "Follow")
	call[object](c, "POST", "/v1/jobs/record", object{"key": "export-3"})
	p.do(chromedp.Reload())
	if p.see("tbody", "export-2"); len(p.texts("tbody tr")) != 2 {
		p.t.Errorf("the frozen list has %q", p.texts("tbody tr"))
	}
	p.click(".heading button")
	p.see("tr", "export-3")
}

func leakNothing(t *testing.T, p *tab) {
	nodesAfter := func(rounds int) int64 {
		for range rounds {
			for _, route := range []string{"timeline", "leases/mailer", "groups"} {
				p.visit("#/" + route)
			}
		}
		_, dom := p.memory()
		return dom.Nodes
	}
	if before, after := nodesAfter(1), nodesAfter(3); after > before+200 {
		t.Errorf("the page grew from %d to %d DOM nodes", before, after)
	}
}

func switchTheme(t *testing.T, p *tab) {
	const background, dark = `getComputedStyle(document.body).backgroundColor`, "rgb(20, 23, 26)"
	if p.setTheme("dark"); eval[string](p, background) != dark {
		t.Errorf("the background is %s on a dark system", eval[string](p, background))
	}
	if p.click("header button:first-of-type"); eval[string](p, background) == dark {
		t.Error("the theme button has no effect")
	}
}
