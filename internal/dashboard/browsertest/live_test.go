package browsertest

import (
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"syscall"
	"testing"

	"github.com/chromedp/chromedp"
)

// mount serves a node's API under a prefix, as a host application does, and nothing else.
func mount(t *testing.T, target, prefix string) string {
	parsed, err := url.Parse(target)
	check(t, err)
	proxy := httputil.NewSingleHostReverseProxy(parsed)
	proxy.ErrorLog = log.New(io.Discard, "", 0)
	mux := http.NewServeMux()
	mux.Handle(prefix+"/", http.StripPrefix(prefix, proxy))
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	return server.URL + prefix
}

func TestFailures(t *testing.T) {
	t.Parallel()
	c := startCluster(t, sampleWork(t)...)
	c.waitForSampleWork()
	holder := c.owners()["mailer"]
	watched := c.other(holder)
	address := mount(t, c.url(watched), "/ops/miw")
	p := newTab(t)
	p.signIn(address+"/ui", adminToken)
	eval[bool](p, `window.sameDocument = true`)
	p.see(".tile", "Tolerates 1 failure 3 of 3 voters alive")
	p.see("section", `^Needs attention (Nothing needs attention|warning \S+ disk is slow)`)
	p.see("tr", `node-2 alive (leader|voter) zone-b \S+ \S+ state \d+ \d+ \d+`)

	p.visit("#/leases")
	p.see("tr", "^mailer held "+holder)
	c.stop(holder, syscall.SIGKILL)
	successor := p.see("tr", "^mailer held ("+watched+"|"+c.other(watched)+")")[1]
	if got := c.owners()["mailer"]; got != successor {
		t.Errorf("the page shows %s as the owner, and the API %s", successor, got)
	}
	p.visit("#/leases/mailer")
	p.see("tr", holder+" (crashed|expired)")
	p.see("tr", successor+` held – at most \d`)
	p.see(".legend", holder)
	p.visit("#/")
	p.see(".problems", "member down "+holder)
	p.see(".tile", "Tolerates no failure 2 of 3 voters alive")
	p.screenshot("member-down")

	third := c.other(watched)
	c.stop(third, syscall.SIGKILL)
	p.see(".banner", "^No quorum "+watched+" reaches 1 of 3 voters and needs 2.*The data is stale")
	p.see("main.stale .tile", "Quorum Lost")
	p.see(".actions button:disabled", "Drain")
	p.screenshot("no-quorum")
	p.visit("#/leases")
	p.see("main.stale tr", "^mailer")
	p.checkLogs()

	c.stop(watched, syscall.SIGKILL)
	p.see(".banner", "^Disconnected .*The data is stale")
	p.see("main.stale tr", "^mailer")
	p.screenshot("disconnected")

	c.start(nodeIDs...)
	p.see(".connection", "Live")
	p.gone(".banner")
	p.visit("#/")
	p.see(".tile", "Tolerates 1 failure")
	p.checkLogs("Failed to load resource") // the browser logs each request that fails
	if !eval[bool](p, `window.sameDocument === true`) {
		t.Error("the page was reloaded")
	}
}

// TestEventsUpdateThePage starts with an empty cluster. It slows the page's clock down until
// polling would take longer than the test waits.
func TestEventsUpdateThePage(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	p := newTab(t)
	p.signIn(c.url("node-1")+"/ui/", readToken)
	for route, text := range map[string]string{
		"timeline": "No key had an owner", "groups": "There are no groups", "workers": "There are no workers",
		"schedules": "There are no schedules", "leases": "No lease is held", "workers/none": "There is no such worker",
	} {
		p.visit("#/" + route)
		p.see(".empty", text)
	}
	p.visit("#/")
	p.see(".empty", "No lease has been granted yet")
	p.screenshot("empty")
	p.visit("#/leases")
	p.do(chromedp.Reload())
	p.see(".empty", "No lease is held")
	eval[bool](p, `((now, from) => (performance.now = () => from + (now() - from) / 8, true))(performance.now.bind(performance), performance.now())`)
	run(t, "exec", "--addr", c.url("node-2"), "--api-token-file", c.dir+"/api-client-token-file", "--key", "import", "--", "sleep", "3600")
	p.see("tr", "^import held")
}

func TestDemo(t *testing.T) {
	t.Parallel()
	next := run(t, "demo", "--kill-after", "6s", "--restart-after", "1s")
	p := newTab(t)
	p.do(chromedp.Navigate(next(`http://\S+`)))
	p.see(".connection", "Live")
	p.visit("#/leases/mail%2Fmailer")
	killed := p.see("tr", `(node-\d) expired`)[1]
	if owner := p.see("tr", `(node-\d) \w+ .* at most \d`)[1]; owner == killed {
		t.Errorf("the page shows the killed %s as its own successor", killed)
	}
	p.see(".connection", "Live")
}
