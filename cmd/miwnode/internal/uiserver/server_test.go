package uiserver

import (
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/miwnode/miwnode/api"
)

func TestCheckAddr(t *testing.T) {
	for addr, want := range map[string]string{
		"127.0.0.1:0": "", "localhost:7490": "", "[::1]:7490": "",
		":7490": "ssh -L", "0.0.0.0:7490": "ssh -L", "[::]:7490": "ssh -L", "192.0.2.1:7490": "ssh -L", "example.com:7490": "ssh -L",
		"": "HOST:PORT", "7490": "HOST:PORT", "127.0.0.1": "HOST:PORT", "127.0.0.1:65536": "HOST:PORT", "http://127.0.0.1:7490": "HOST:PORT",
	} {
		if err := CheckAddr(addr); (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("CheckAddr(%q) = %v, want %q", addr, err, want)
		}
	}
}

func TestLinkWorksOnce(t *testing.T) {
	b := start(t, only(fakeNode(t, echo)))
	first := b.server.Link()
	if !regexp.MustCompile(`^http://127\.0\.0\.1:\d+/ui/#code=\w{26}$`).MatchString(first) {
		t.Fatalf("the link is %s", first)
	}
	b.call("GET /", "").is(302)
	b.call("GET /ui", "").is(302)
	b.call("GET /ui/", "").is(200, "<title>")
	_, code, _ := strings.Cut(first, "=")
	for _, b.token = range []string{"", "wrong", code} {
		b.call("GET /v1/access", "").is(200, `{"role":"none","sign_in":"link"}`)
		b.call("GET /v1/status", "").is(401, `"code":"unauthenticated"`)
	}
	b.call("POST /ui/session", `{}`).is(401, `"code":"unauthenticated"`)
	b.call("POST /ui/session", `code=1`).is(400, `"code":"invalid_argument"`)
	b.use(first+"X").is(401, `"code":"unauthenticated"`)

	var accepted atomic.Int32
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			if b.use(first).status != 401 {
				accepted.Add(1)
			}
		})
	}
	wg.Wait()
	if accepted.Load() != 1 || len(b.links) != 1 {
		t.Fatalf("one code was accepted %d times and led to %d links", accepted.Load(), len(b.links))
	}
	b.use(<-b.links).is(200, `"token"`)
	b.signIn().call("GET /v1/access", "").is(200, `"role":"admin"`)
}

func TestOtherSitesAreRefused(t *testing.T) {
	b := start(t, only(fakeNode(t, echo))).signIn()
	for host, status := range map[string]int{
		"localhost:1": 200, "127.0.0.1:8080": 200, "[::1]:8080": 200, "localhost": 200, "[::1]": 200,
		"example.com": 403, "localhost.example.com:80": 403, "127.0.0.1.example.com": 403, "0.0.0.0:80": 403,
	} {
		b.call("GET /ui/", "", "Host", host).is(status)
		b.call("POST /v1/leases/transfer", "", "Host", host, "Origin", "http://"+host).is(status)
	}
	for _, header := range [][]string{{"Origin", "http://localhost:1"}, {"Sec-Fetch-Site", "same-site"}, {"Sec-Fetch-Site", "cross-site"}} {
		b.call("POST /v1/leases/transfer", "", header...).is(403, "another origin")
		b.use(b.server.Link(), header...).is(403, "another origin")
	}
}

// Every route of the API is either forwarded or refused, and needs the token.
func TestForwardedRoutes(t *testing.T) {
	var spec struct{ Paths map[string]map[string]any }
	if err := yaml.Unmarshal(api.OpenAPI(), &spec); err != nil {
		t.Fatal(err)
	}
	b := start(t, only(fakeNode(t, echo))).signIn()
	stranger := &browser{t: t, server: b.server}
	var refusedGets, otherForwarded []string
	for _, path := range slices.Sorted(maps.Keys(spec.Paths)) {
		for _, method := range []string{"GET", "POST", "PUT", "DELETE"} {
			if spec.Paths[path][strings.ToLower(method)] == nil || path == "/v1/access" {
				continue
			}
			request := method + " " + regexp.MustCompile(`\{\w+\}`).ReplaceAllString(path, "x")
			stranger.call(request, "").is(401)
			switch r := b.call(request, ""); {
			case r.status != 200:
				if r.is(403, `"code":"permission_denied"`); method == "GET" {
					refusedGets = append(refusedGets, path)
				}
			case method != "GET":
				otherForwarded = append(otherForwarded, strings.Replace(request, "POST /v1/", "", 1))
			}
		}
	}
	if got, want := strings.Join(refusedGets, " "), "/healthz /metrics /readyz /servingz /v1/backup"; got != want {
		t.Errorf("refused GET %s, want %s", got, want)
	}
	want := "groups/x/move groups/x/pause groups/x/pin groups/x/plan groups/x/resume groups/x/unpin " +
		"instances/x/cordon instances/x/drain instances/x/uncordon instances/x/undrain " +
		"leases/transfer schedules/x/trigger singletons/move singletons/pause singletons/resume workers/x/rollback workers/x/start workers/x/stop"
	if got := strings.Join(otherForwarded, " "); got != want {
		t.Errorf("forwarded %s, want %s", got, want)
	}
	for _, request := range []string{"HEAD /v1/backup", "GET /v1/%62ackup", "GET /v1/backup/", "GET /v1/groups/..%2Fbackup", "GET /v1/%2e/backup", "POST /v1/workers/%2e%2e/start"} {
		b.call(request, "").is(403)
	}
}

func TestForwardedRequest(t *testing.T) {
	seen := make(chan http.Header, 1)
	node := fakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		seen <- r.Header
		echo(w, r)
	})
	for token, want := range map[string]string{"": "", "api-token": "Bearer api-token"} {
		cfg := only(clientOf(t, node.Addr+"/prefix/"))
		cfg.Token = token
		b := start(t, cfg).signIn()
		b.call("POST /v1/instances/a%2Fb/drain?timeout=1s;x", "text", "If-Match", `"7"`, "Last-Event-ID", "3.1", "Cookie", "a=b", "Sec-Fetch-Site", "same-origin", "Connection", "Upgrade", "Upgrade", "h2c").
			is(200, `"POST /prefix/v1/instances/a%2Fb/drain?timeout=1s;x"`, `"body":"text"`)
		header := <-seen
		for name, want := range map[string]string{"Authorization": want, "If-Match": `"7"`, "Last-Event-ID": "3.1", "Cookie": "", "Sec-Fetch-Site": "", "Upgrade": ""} {
			if got := header.Get(name); got != want {
				t.Errorf("the node got %s: %q, want %q", name, got, want)
			}
		}
		b.call("POST /v1/leases/transfer", strings.Repeat(" ", maxBody+1)).is(400, "larger than")
	}
}
