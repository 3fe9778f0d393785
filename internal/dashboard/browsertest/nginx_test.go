package browsertest

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/internal/testing/nginxtest"
)

func TestBehindNginx(t *testing.T) {
	t.Parallel()
	nginxtest.Find(t)
	crontab := filepath.Join(t.TempDir(), "crontab")
	check(t, os.WriteFile(crontab, []byte("# name: a/../b\n0 0 29 2 * true\n"), 0o600))
	c := startCluster(t, "--crontab", crontab)
	start := func(cfg nginxtest.Config) nginxtest.Proxy {
		cfg.Example = "../../../deploy/nginx.conf"
		for _, id := range nodeIDs {
			cfg.Nodes = append(cfg.Nodes, strings.TrimPrefix(c.url(id), "http://"))
		}
		return nginxtest.Start(t, cfg)
	}
	// Browsers send Sec-Fetch-Site over plain HTTP only to a loopback address.
	defaults := start(nginxtest.Config{Defaults: true, Directives: `proxy_set_header Sec-Fetch-Site "";`})
	example := start(nginxtest.Config{})
	p := newTab(t)

	p.signIn(defaults.PlainURL+"/ui", adminToken)
	p.visit("#/schedules/a%2F..%2Fb")
	p.act("Trigger a/../b")
	p.see("tr", "succeeded node-.* triggered")
	p.checkLogs()

	p.signIn(example.URL+"/ui", adminToken)
	if got := eval[string](p, `performance.getEntriesByType("navigation")[0].nextHopProtocol`); got != "h2" {
		t.Errorf("the protocol is %q, want h2", got)
	}
	p.act("Cordon node-2")
	p.see("tr", "^node-2 alive ?cordoned")
	p.visit("#/events")
	p.see("tr", "cordoned")
	p.checkLogs()

	// The page follows a new cluster at the same address.
	for _, id := range nodeIDs {
		c.stop(id, syscall.SIGKILL)
	}
	p.see(".banner", "^Disconnected")
	for _, id := range nodeIDs {
		c.waitForGuard(id)
		check(t, os.RemoveAll(filepath.Join(c.dir, id)))
	}
	c.start(nodeIDs...)
	call[object](c, "PUT", "/v1/groups/recreated", object{"workloads": []object{}})
	p.see("tr", "recreated")
	if rows := strings.Join(p.texts("tr"), "\n"); strings.Contains(rows, "cordoned") {
		t.Errorf("the page shows events of the old cluster:\n%s", rows)
	}
	p.see(".connection", "Live")
	p.checkLogs("status of 502", "status of 503", "ERR_HTTP2_PROTOCOL_ERROR")
}
