package browsertest

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/chromedp/kb"

	"github.com/miwnode/miwnode/internal/wire"
)

func TestActions(t *testing.T) {
	t.Parallel()
	c := startCluster(t, sampleWork(t)...)
	c.waitForSampleWork()
	p := newTab(t)
	p.signIn(c.url("node-1")+"/ui/", adminToken)
	for _, step := range []func(*testing.T, *cluster, *tab){drain, cordon, steer, trigger, startAndStop} {
		step(t, c, p)
	}
}

func drain(t *testing.T, c *cluster, p *tab) {
	before := c.owners()
	drained := before["mailer"]
	p.open("Drain " + drained)
	p.see("dialog tr", "^mailer "+drained+" one of its waiters$")
	p.screenshot("drain")
	preview := map[string]string{}
	for _, row := range p.texts("dialog tbody tr") {
		cells := strings.SplitN(row, " ", 3)
		preview[cells[0]] = cells[2]
	}
	p.press(kb.Escape)
	p.gone("dialog")
	if got := c.owners(); !maps.Equal(got, before) {
		t.Fatalf("a cancelled drain changed the owners from %v to %v", before, got)
	}

	// The focus is back on the button, and the rest needs no mouse.
	p.press(kb.Enter)
	p.see("dialog [aria-disabled=false]", "Drain")
	p.press("kernel update" + kb.Enter)
	p.gone("dialog")
	p.see("tr", "^"+drained+` alive ?draining .* 0 Undrain`)
	p.see(".problems", "draining "+drained+" .*: kernel update")
	eventually(t, func() error {
		after := c.owners()
		for key, from := range before {
			to, moves := preview[key]
			if moves != (after[key] != from) || after[key] == "" || after[key] == drained || moves && key != "mailer" && to != after[key] {
				return fmt.Errorf("%s went from %s to %q, but the preview was %v", key, from, after[key], preview)
			}
		}
		return nil
	})
	p.act("Undrain " + drained)
	c.waitForSampleWork()
}

func cordon(t *testing.T, c *cluster, p *tab) {
	p.act("Cordon node-2")
	p.see("tr", "^node-2 alive ?cordoned")
	instances := call[wire.Instances](c, "GET", "/v1/instances?consistency=linearizable", nil).Instances
	if i := slices.IndexFunc(instances, func(i wire.Instance) bool { return i.Cordoned }); i < 0 || instances[i].NodeID != "node-2" || instances[i].Cordon.By != "dashboard" {
		t.Errorf("the instances are %+v, want node-2 cordoned by the dashboard", instances)
	}
	p.act("Cordon node-1")
	p.act("Cordon node-3")
	p.see(".problems", "no capacity")
	p.open("Drain " + c.owners()["mailer"])
	p.see("dialog", "may be left without an owner.* mailer node-. its waiters may all be cordoned.* shards/\\S+ node-. no instance can take it")
	p.visit("#/?leave=dialog")
	p.gone("dialog")
	for _, id := range nodeIDs {
		p.act("Uncordon " + id)
		p.see("tr", "^"+id+" alive (leader|voter)")
	}
}

func steer(t *testing.T, c *cluster, p *tab) {
	p.visit("#/leases/mailer")
	p.open("Move mailer")
	target := p.see("dialog option:checked", `node-\d`)[0]
	p.confirm()
	p.see("dl", "Owner "+target)

	p.visit("#/groups/shards")
	p.open("Move shards/eu-1")
	target = p.see("dialog option:checked", `node-\d`)[0]
	p.confirm()
	eventually(t, func() error { // the planner may move it back at once
		entries := call[wire.History](c, "GET", "/v1/history?key=shards/eu-1", nil).Entries
		if i := slices.IndexFunc(entries, func(e wire.HistoryEntry) bool { return e.By == "dashboard" && e.EndReason == "moved" }); i < 0 || i+1 == len(entries) || entries[i+1].NodeID != target {
			return fmt.Errorf("the workload did not move to %s: %+v", target, entries)
		}
		return nil
	})

	p.visit("#/leases/shards%2Fus-1")
	p.open("Pin shards/us-1")
	p.press(kb.ArrowDown)
	target = p.see("dialog option:checked", `node-\d`)[0]
	p.confirm()
	p.see("dl", "State active Owner "+target+" .*Pinned "+target)
	p.see(".reasons", "pinned to "+target)
	p.act("Unpin shards/us-1")
	p.act("Pause shards/us-1")
	p.see("dl", "State paused Owner none")
	p.act("Resume shards/us-1")
	p.see("dl", "State active Owner node-")
}

func trigger(_ *testing.T, c *cluster, p *tab) {
	p.visit("#/schedules/nightly-report")
	p.open("Trigger nightly-report")
	// A refusal is shown in the dialog, which can be confirmed again.
	call[object](c, "POST", "/v1/groups/schedules/pause", object{"workload": "nightly-report"})
	p.click("dialog [type=submit]")
	p.see("dialog .error", "paused.* Nothing was changed")
	call[object](c, "POST", "/v1/groups/schedules/resume", object{"workload": "nightly-report"})
	p.confirm()
	p.see("tr", "succeeded node-.* triggered")
	p.checkLogs("status of 409")
}

func startAndStop(_ *testing.T, c *cluster, p *tab) {
	c.createWorker("indexer", "exec sleep 3600", object{})
	p.visit("#/workers")
	p.see("tr", "^indexer stopped none")
	p.act("Start indexer")
	p.see("tr", "^indexer running node-")
	p.act("Stop indexer")
	p.see("tr", "^indexer stopped none")
}
