package browsertest

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/miwnode/miwnode/internal/wire"
)

func TestAccess(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	p := newTab(t)
	for _, step := range []func(*testing.T, *cluster, *tab){tokens, markup, policy, oneTimeLink} {
		step(t, c, p)
	}
}

func tokens(t *testing.T, c *cluster, p *tab) {
	p.do(chromedp.Navigate(c.url("node-1") + "/ui/#/leases"))
	p.see("h1", "Sign in")
	p.enterToken("wrong-0123456789abcdef")
	p.see(".error", "does not accept that token")
	p.screenshot("sign-in")
	p.enterToken(clientToken)
	p.see(".error", "client token")
	p.enterToken(readToken)
	p.see("h1", "^Leases$") // the link survives the sign-in
	p.see("header", "read-only")
	p.visit("#/")
	p.see("tr", "^node-3 alive")
	if buttons := p.texts(".actions button"); len(buttons) > 0 {
		t.Errorf("a read-only token is offered %q", buttons)
	}
	if got := eval[string](p, `location.href + document.cookie + JSON.stringify(localStorage)`); strings.Contains(got, readToken) {
		t.Errorf("the token outlives the tab: %s", got)
	}
	p.checkLogs()

	check(t, os.WriteFile(filepath.Join(c.dir, "api-read-token-file"), []byte("another-0123456789abcdef"), 0o600))
	check(t, c.nodes["node-1"].Process.Signal(syscall.SIGHUP))
	p.see(".error", "does not accept that token")
	p.gone("table")
	p.enterToken(adminToken)
	p.see(".connection", "Live")
	p.checkLogs("status of 401")
}

const (
	markupText = `<img/src=x/onerror=alert(1)><u>"'&amp;%2F#?`
	// markupElements selects what markupText would become as HTML.
	markupElements = "u, img:not([src='icon.svg']), [onerror]"
)

func markup(t *testing.T, c *cluster, p *tab) {
	const text = markupText
	session := call[wire.Session](c, "POST", "/v1/sessions", object{"ttl": "60s", "name": text, "instance": true, "labels": object{"label": text}})
	call[object](c, "POST", "/v1/leases/acquire", object{"session_id": session.SessionID, "key": text})
	call[object](c, "POST", "/v1/leases/acquire", object{"session_id": session.SessionID, "key": "gnp\u202e.exe"})
	call[object](c, "POST", "/v1/jobs/record", object{"key": text, "outcome": "<u>", "detail": text})
	call[object](c, "PUT", "/v1/groups/markup", object{"workloads": []object{{"key": text, "display_name": text, "labels": object{"label": text}}}})
	call[object](c, "POST", "/v1/groups/markup/pause", object{"workload": text, "reason": text, "by": text})
	call[object](c, "POST", "/v1/instances/"+url.PathEscape(session.InstanceID)+"/cordon", object{"reason": text})
	worker := c.createWorker("markup", "true", object{"tags": object{"tag": text}, "args": []string{text}})
	literal := regexp.QuoteMeta(text)
	unharmed := func(where string) {
		t.Helper()
		if n := len(p.texts(markupElements)); n > 0 {
			t.Errorf("markup became %d elements in %s", n, where)
		}
	}
	for route, pattern := range map[string]string{
		"":                               "cordoned T .*: T.*T alive ?cordoned .* label=T",
		"timeline":                       "instances T",
		"leases":                         `T held T .* gnp\\u202e\.exe held`,
		"leases/" + url.PathEscape(text): "Leases / T .*Owner T .*<u> .*T",
		"leases/" + url.PathEscape("markup/"+text): "markup / T .*Paused .* by T: T Name T .*label=T",
		"groups/markup":                      "T T paused .* label=T ?by T: T",
		"workers/" + worker:                  "Arguments T Tags tag=T",
		"events":                             "workload.paused markup/T .*by T, T",
		"leases?q=x" + url.QueryEscape(text): "Nothing matches “xT”",
	} {
		p.visit("#/" + route)
		p.see("main", regexp.MustCompile(`T\b`).ReplaceAllLiteralString(pattern, literal))
		unharmed(route)
	}

	p.visit("#/leases")
	p.click("tbody a") // a link leads to exactly its key
	p.see("h1", "^Leases / "+literal+"$")
	p.see(".labels", literal)
	eventually(t, func() error { // the grant may be too recent to be hit
		p.pointAtLastRow(0.99)
		if tip := p.texts(".tip:not([hidden])"); len(tip) == 0 || !strings.HasPrefix(tip[0], text+" on "+text) {
			return fmt.Errorf("the tooltip is %q", tip)
		}
		return nil
	})
	unharmed("the tooltip")
	p.visit("#/")
	p.open("Drain " + text)
	p.see("dialog", literal+" "+literal+" stays until the client releases it")
	unharmed("the dialog")
	p.confirm()
	p.see("#toast", "Drain "+literal)
	p.see("tr", literal+" alive ?draining.* 2 Undrain")
	p.checkLogs()
}

// policy checks that the browser enforces the page's headers.
func policy(t *testing.T, c *cluster, p *tab) {
	if eval[bool](p, `(() => { try { document.createElement("p").innerHTML = "<b>"; return true; } catch { return false; } })()`) {
		t.Error("a string was accepted as HTML")
	}
	if eval[bool](p, `fetch(%s, {mode: "no-cors"}).then(() => true, () => false)`, c.url("node-2")+"/healthz") {
		t.Error("the page can call another origin")
	}

	// Even a page of the same origin cannot frame it.
	node, err := url.Parse(c.url("node-1"))
	check(t, err)
	mux := http.NewServeMux()
	mux.Handle("/ui/", httputil.NewSingleHostReverseProxy(node))
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `<!doctype html><link rel=icon href="data:,"><iframe src="/ui/"></iframe>`)
	})
	host := httptest.NewServer(mux)
	defer host.Close()
	p.do(chromedp.Navigate(host.URL))
	if eval[bool](p, `document.querySelector("iframe").contentDocument?.getElementById("page") != null`) {
		t.Error("the page can be framed")
	}
	p.checkLogs("TrustedHTML", "Content Security Policy")
}

func oneTimeLink(t *testing.T, c *cluster, p *tab) {
	defer p.do(chromedp.Navigate("about:blank")) // before the server stops
	next := run(t, "ui", "--data-dir", filepath.Join(c.dir, "node-2"))
	link := next(`http://\S+`)
	p.do(chromedp.Navigate(link))
	p.see(".connection", "Live · node-2")
	if got := eval[string](p, `location.hash`); got != "#/" {
		t.Errorf("the address still ends in %s", got)
	}
	p.act("Cordon node-3")
	p.see("tr", "^node-3 alive ?cordoned")
	p.do(chromedp.Reload())
	p.see(".connection", "Live")
	p.click("header button:nth-of-type(2)") // Sign out
	p.see("main", "Open the newest link")
	p.checkLogs()

	eval[string](p, `location.href = %s`, link)
	p.see(".error", "has been used")
	eval[string](p, `location.href = %s`, next(`http://\S+`))
	p.see(".connection", "Live")
	p.checkLogs("status of 401")
}
