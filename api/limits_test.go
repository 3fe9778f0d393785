package api_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/api"
)

func jsonList(n int, element string) string {
	return "[" + strings.Repeat(element+",", n-1) + element + "]"
}

func jsonMap(n int) string {
	entries := make([]string, n)
	for i := range entries {
		entries[i] = fmt.Sprintf(`"k%x":""`, i)
	}
	return "{" + strings.Join(entries, ",") + "}"
}

// Refusing a body allocates a small multiple of its size, and the response is short.
func TestLimits_OversizedCollections(t *testing.T) {
	h := api.Handler(startReady(t))
	const worker = `{"name":"w","runtime":"func","source":"f",`
	long := strings.Repeat("<", 1_000_000)
	for _, c := range []struct{ method, path, body, want string }{
		{"PUT", "/v1/groups/g", `{"workloads":` + jsonList(1_500_000, "{}") + `}`, "workloads are 1500000, at most 10000"},
		{"PUT", "/v1/groups/g", `{"workloads":[{"key":"a","labels":` + jsonMap(500_000) + `}]}`, "workloads[0].labels are 500000, at most 64"},
		{"PUT", "/v1/groups/g", `{"workloads":[{"weight":0,"key":"` + long + `"}]}`, "1000000 bytes"},
		{"POST", "/v1/groups/g/join", `{"workloads":` + jsonList(300_000, `""`) + `}`, "at most 10000"},
		{"POST", "/v1/groups/g/plan", `{"without":` + jsonList(300_000, `""`) + `}`, "at most 10000"},
		{"POST", "/v1/sessions", `{"ttl":"10s","labels":` + jsonMap(90_000) + `}`, "at most 64"},
		{"POST", "/v1/sessions", `{"` + long + `":1}`, "unknown field"},
		{"POST", "/v1/workers", worker + `"args":` + jsonList(300_000, `""`) + `}`, "at most 256"},
		{"POST", "/v1/workers", worker + `"env":` + jsonMap(90_000) + `}`, "at most 256"},
		{"POST", "/v1/workers", worker + `"config":["\n",` + jsonList(300_000, "{}") + `]}`, "config"},
		{"PUT", "/v1/workers/w/tags", `{"tags":` + jsonMap(90_000) + `}`, "at most 50"},
	} {
		var before, after runtime.MemStats
		w := httptest.NewRecorder()
		runtime.ReadMemStats(&before)
		h.ServeHTTP(w, httptest.NewRequest(c.method, c.path, strings.NewReader(c.body)))
		runtime.ReadMemStats(&after)
		if got := w.Body.String(); w.Code != http.StatusBadRequest || !strings.Contains(got, c.want) || len(got) > 16<<10 {
			t.Errorf("%s %.60s: status %d, %d bytes %.100s; want a short 400 with %q", c.path, c.body, w.Code, len(got), got, c.want)
		}
		if got, limit := after.TotalAlloc-before.TotalAlloc, uint64(8*len(c.body)); got > limit {
			t.Errorf("%s %.60s: allocated %d bytes, want at most %d", c.path, c.body, got, limit)
		}
	}
}

func TestLimits_CollectionsAtTheLimit(t *testing.T) {
	s := serve(t, startReady(t))
	s.session(`{"ttl":"10s","labels":` + jsonMap(64) + `}`)
	s.call("POST", "/v1/workers", `{"name":"w","runtime":"func","source":"f","config":`+jsonList(20_000, "0")+
		`,"args":`+jsonList(256, `"],\""`)+`,"env":`+jsonMap(256)+`,"tags":`+jsonMap(50)+`}`).ok(201)
}
