package browsertest

import (
	"fmt"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/internal/wire"
)

// joinWithLoads adds a client to the group "tenants" that runs the given workloads, and returns a
// function that reports their loads. A negative load is not reported.
func (c *cluster) joinWithLoads(name string, rates map[string]float64) (report func()) {
	session := call[wire.Session](c, "POST", "/v1/sessions", object{"ttl": "60s", "name": name, "instance": true}).SessionID
	call[object](c, "POST", "/v1/groups/tenants/join", object{"session_id": session, "workloads": slices.Sorted(maps.Keys(rates))})
	return func() {
		for key, rate := range rates {
			if rate < 0 {
				continue
			}
			token := call[wire.Leases](c, "GET", "/v1/leases?consistency=linearizable&key="+url.QueryEscape("tenants/"+key), nil).Leases[0].Token
			var meter []byte
			for range 2 { // the first sample is the warm-up
				sample := wire.LoadSample{Workload: key, Token: token, Amount: new(60 * rate), Seconds: 60, Meter: meter}
				meter = call[wire.LoadsSampled](c, "POST", "/v1/groups/tenants/loads", wire.LoadsRequest{SessionID: session, Samples: []wire.LoadSample{sample}}).Meters[0]
			}
		}
	}
}

func TestLoads(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	call[object](c, "PUT", "/v1/groups/tenants", object{"workloads": []object{{"key": markupText}, {"key": "acme"}, {"key": "idle"}, {"key": "new"}, {"key": "zenith"}}})
	reports := []func(){
		c.joinWithLoads("api-1", map[string]float64{markupText: 0.12345, "acme": 420, "new": -1}),
		c.joinWithLoads("api-2", map[string]float64{"idle": 0, "zenith": 1250}),
	}
	p := newTab(t)
	p.signIn(c.url("node-1")+"/ui/#/groups/tenants", adminToken)
	p.see("dl", "Workloads 5 active")
	p.gone("[data-title=Load], [aria-pressed]")

	for _, report := range reports {
		report()
	}
	p.visit("#/groups")
	p.see("tr:has([aria-label='api-1: 420/s, api-2: 1,250/s'])", "^tenants")
	p.visit("#/groups/tenants")
	p.see("tbody", `^api-1 .* 3 420/s api-2 .* 2 1,250/s$`)
	markup := regexp.QuoteMeta(markupText)
	p.see("tbody", "^"+markup+` .* 0\.123/s .*acme .* 420/s .*idle .* 0/s .*new .* – .*zenith .* 1,250/s`)
	p.click("button[aria-pressed=false]")
	p.see("tbody", "^api-2 .* api-1 ")
	p.see("tbody", "^zenith .* acme .* "+markup+" .* idle .* new ")
	p.gone(markupElements)
	p.screenshot("group-loads")
	p.visit("#/leases/tenants%2Fidle")
	p.see("dl", "Load 0/s")
}

func TestHeldWorkload(t *testing.T) {
	t.Parallel()
	group := filepath.Join(t.TempDir(), "group")
	check(t, os.WriteFile(group, []byte("group: tenants\nworkloads: [{key: acme, run: [sleep, '3600']}]\n"), 0o600))
	c := startCluster(t, "--group", group)
	var dead string
	for deaths := range 5 {
		var owner string
		eventually(t, func() error {
			if owner = c.owners()["tenants/acme"]; owner == "" || owner == dead {
				return fmt.Errorf("the owner is %q, after %q was killed", owner, dead)
			}
			return nil
		})
		if deaths > 0 { // any earlier, and the workload could return to the same node
			c.start(dead)
		}
		c.stop(owner, syscall.SIGKILL)
		c.waitForGuard(owner)
		dead = owner
	}
	p := newTab(t)
	p.signIn(c.url(c.other())+"/ui/", adminToken)
	p.see(".problems.work", `^held back tenants/acme It is held back until \S+, because the process that ran it died 5 times`)
	p.screenshot("held-overview")
	p.visit("#/groups/tenants")
	p.see("tr:has(.badge.bad)", "^acme held back none")
	p.screenshot("held-group")
	p.visit("#/")
	p.click(".problems.work a")
	p.see("dl:has(.badge.bad)", "^State held back Owner none")
	p.open("Resume tenants/acme")
	p.see("dialog p", "If it kills its process again")
	p.screenshot("held-resume")
	p.confirm()
	p.see("dl", "^State active Owner node-")
}
