package api_test

import (
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

// expect calls h with a request such as "GET /path" or "PUT /path BODY".
func expect(t *testing.T, h http.Handler, request string, status int, text string) {
	t.Helper()
	parts := append(strings.SplitN(request, " ", 3), "")
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(parts[0], parts[1], strings.NewReader(parts[2])))
	if w.Code != status || !strings.Contains(w.Body.String(), text) {
		t.Errorf("%.100s: %d %.200s; want %d with %q", request, w.Code, w.Body, status, text)
	}
}

func TestRead_RestartWithoutQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 3, Seed: 1})
		c.WaitReady()
		h := socketHandler(c.Node(0))
		expect(t, h, `PUT /v1/groups/g {"workloads":[{"key":"shard"}]}`, 200, "")
		c.Crash(1)
		c.Crash(2)
		time.Sleep(5 * time.Second)
		expect(t, h, "GET /v1/groups/g", 200, "shard") // loaded, if stale

		c.Crash(0)
		c.Start(0)
		time.Sleep(5 * time.Second)
		h = socketHandler(c.Node(0))
		for _, path := range []string{
			"leases", "instances", "groups", "groups/g", "groups/g/why?workload=shard", "workers", "workers/w", "jobs", "history",
			"events?timeout=1s", "events?since=0&timeout=1s",
		} {
			expect(t, h, "GET /v1/"+path, 503, `"code":"not_ready"`)
		}
		expect(t, h, "POST /v1/groups/g/plan", 503, "1 of 3 voters")
		expect(t, h, `PUT /v1/groups/g {"assigner":"custom","workloads":[]}`, 503, "no_quorum")
		expect(t, h, "GET /v1/status?consistency=linearizable", 503, "no_quorum")
		for _, path := range []string{"/v1/status", "/v1/members", "/healthz", "/metrics"} {
			expect(t, h, "GET "+path, 200, "")
		}

		c.Start(1)
		c.Start(2)
		c.WaitReady()
		expect(t, h, "GET /v1/groups/g", 200, "shard")
	})
}

func TestEvents_EndWhenTheNodeFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 1, Seed: 1})
		c.WaitReady()
		h := socketHandler(c.Node(0))
		ended := make(chan time.Time)
		go func() {
			expect(t, h, "GET /v1/events?timeout=1h", 200, "")
			ended <- time.Now()
		}()
		synctest.Wait()
		if err := os.RemoveAll(c.Dir(0)); err != nil {
			t.Fatal(err)
		}
		<-c.Done(0)
		failed := time.Now()
		if c.Err(0) == nil {
			t.Error("the node did not fail")
		}
		if late := (<-ended).Sub(failed); late > 0 {
			t.Errorf("the stream outlived the node by %v", late)
		}
		expect(t, h, "GET /v1/leases", 503, "not_ready")
		expect(t, h, "GET /v1/status", 200, `"ready":false`)
	})
}
