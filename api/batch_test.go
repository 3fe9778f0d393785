package api_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node"
)

func batchBody(items ...string) string { return `{"items": [` + strings.Join(items, ",") + `]}` }

func batchOfMany(n int, item string) string { return batchBody(slices.Repeat([]string{item}, n)...) }

func acquireItem(key, session string, more ...string) string {
	return `{"acquire": ` + acquireBody(key, session, more...) + `}`
}

func releaseItem(key string, token uint64, session string) string {
	return `{"release": ` + tokenBody(key, token, "session_id", session) + `}`
}

func keepAliveItem(session string) string {
	return fmt.Sprintf(`{"keepalive": {"session_id": %q}}`, session)
}

// result returns one result of a batch as a response of its own.
func (a *response) result(i int) *response {
	r, path := *a, fmt.Sprint("results.", i)
	r.call, r.status = path, int(a.number(path+".status"))
	r.body, _ = a.at(path + ".body").(map[string]any)
	return &r
}

func TestBatch_EachItemHasItsOwnResult(t *testing.T) {
	t.Parallel()
	ready := startReady(t)
	for key, n := range map[string]api.Node{"node": ready, "wrapper": struct{ api.Node }{ready}} {
		s := serve(t, n)
		a, b := s.session(`{"ttl": "1m"}`), s.session(`{"ttl": "1m"}`)
		token := s.call("POST", "/v1/batch", batchBody(acquireItem(key, a))).ok(200).result(0).ok(200).number("token")
		refusals := []struct {
			item        string
			status      int
			code, words string
		}{
			{acquireItem(key, b), 409, "lease_held", ""},
			{acquireItem("k", "gone"), 410, "session_expired", ""},
			{acquireItem("k", a, "wait", "1s"), 400, "invalid_argument", "cannot wait"},
			{acquireItem("k", a, "lock_delay", "-1s"), 400, "invalid_argument", "lock_delay"},
			{acquireItem("k", a, "colour", "red"), 400, "invalid_argument", "unknown field"},
			{acquireItem("miw/k", a), 400, "invalid_argument", "reserved"},
			{acquireItem(strings.Repeat("k", 513), a), 400, "invalid_argument", "key"},
			{`{"acquire": {"key": "\ud800"}}`, 400, "invalid_argument", "surrogate"},
			{releaseItem(key, token, b), 409, "stale_token", ""},
			{keepAliveItem("gone"), 410, "session_expired", ""},
			{keepAliveItem(""), 400, "invalid_argument", "session_id"},
			{keepAliveItem(strings.Repeat("s", 257)), 400, "invalid_argument", "session_id"},
			{`{"revoke": {}}`, 400, "invalid_argument", "unknown field"},
			{`{"acquire": {}, "release": {}}`, 400, "invalid_argument", "exactly one"},
			{`{"release": 1}`, 400, "invalid_argument", "object"},
			{`null`, 400, "invalid_argument", "exactly one"},
		}
		items := []string{acquireItem(key, a), keepAliveItem(a)}
		for _, r := range refusals {
			items = append(items, r.item)
		}
		got := s.call("POST", "/v1/batch", batchBody(items...)).ok(200)
		for i, r := range refusals {
			got.result(2+i).refused(r.status, r.code, r.words)
		}
		for i, path := range []string{"token", "leases.0.token", "error.detail.token"} {
			if got.result(i).number(path) != token {
				t.Errorf("%s of result %d is not %d: %s", path, i, token, got.raw)
			}
		}
		known := fmt.Sprintf(`{"keepalive": {"session_id": %q, "leases_since": %d}}`, a, got.result(1).number("leases_revision"))
		if got := s.call("POST", "/v1/batch", batchBody(known)).result(0).ok(200); got.at("unchanged") != true {
			t.Errorf("a known list is sent again: %s", got.raw)
		}
		s.call("POST", "/v1/batch", batchBody(releaseItem(key, token, a))).result(0).ok(200)
		if _, held := n.View().Lease(key); held {
			t.Error("the key is held after its release")
		}

		s.call("POST", "/v1/batch", batchBody()).ok(200)
		s.call("POST", "/v1/batch", batchOfMany(256, keepAliveItem(a))).result(255).ok(200)
		s.call("POST", "/v1/batch", batchOfMany(257, keepAliveItem(a))).refused(400, "invalid_argument", "at most 256")
		s.call("POST", "/v1/batch", `{"items": {}}`).refused(400, "invalid_argument", "must be a list")
		s.call("POST", "/v1/batch", batchBody(), "Idempotency-Key", "k").refused(400, "invalid_argument", "Idempotency-Key")
	}
}

// stalledNode completes no proposal of a batch.
type stalledNode struct{ *directNode }

func (n stalledNode) ProposeAll(ctx context.Context, ops []fsm.Op, done func(int, *fsm.Result, error), _ ...node.ProposeOption) {
	for i := range ops {
		<-ctx.Done()
		done(i, nil, ctx.Err())
	}
}

// expectStatuses sends a batch with the role client.
func (n *directNode) expectStatuses(body string, want ...int) {
	n.t.Helper()
	w := httptest.NewRecorder()
	n.as("client").ServeHTTP(w, httptest.NewRequest("POST", "/v1/batch", strings.NewReader(body)))
	var resp struct{ Results []struct{ Status int } }
	err := json.Unmarshal(w.Body.Bytes(), &resp)
	var got []int
	for _, r := range resp.Results {
		got = append(got, r.Status)
	}
	if err != nil || !slices.Equal(got, want) {
		n.t.Fatalf("statuses %v, %v; want %v: %.500s", got, err, want, w.Body)
	}
}

// unreadBatch sends a batch with the role client, and does not read the response.
func (n *directNode) unreadBatch(ctx context.Context, body string) {
	w := &slowReader{ResponseRecorder: httptest.NewRecorder()}
	go n.as("client").ServeHTTP(w, httptest.NewRequestWithContext(ctx, "POST", "/v1/batch", strings.NewReader(body)))
	synctest.Wait()
}

func TestBatch_AppliesTheRoleToEachItem(t *testing.T) {
	n := newDirectNode(t)
	n.expectStatuses(batchBody(acquireItem(fsm.WorkersGroup+"/w", "s"), acquireItem("k", "s"), acquireItem(fsm.SchedulesGroup+"/s", "s")), 403, 200, 403)
}

func TestBatch_SlowWritesLeaveAKeepAliveItsValidity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, began := newDirectNode(t), time.Now()
		n.handler = api.Handler(stalledNode{n}, api.WithClientToken("client"))
		n.expectStatuses(batchBody(acquireItem("k", "s"), keepAliveItem("s")), 504, 200)
		if took := time.Since(began); took != time.Second {
			t.Errorf("the response took %v, want a tenth of the TTL", took)
		}
	})
}

func TestBatch_NeverWithdrawsAGrant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newDirectNode(t)
		n.apply(&fsm.Acquire{Key: "repeated", SessionId: "s", Ask: 7})
		ctx, disconnect := context.WithCancel(t.Context())
		disconnect()
		n.unreadBatch(ctx, batchOfMany(50, acquireItem("new", "s")+","+acquireItem("repeated", "s")))
		time.Sleep(time.Minute) // the write fails
		n.apply(&fsm.CancelWait{Key: "repeated", SessionId: "s", Ask: 7})
		for _, key := range []string{"new", "repeated"} {
			if _, held := n.View().Lease(key); !held {
				t.Errorf("the grant of %q was withdrawn", key)
			}
		}
	})
}

func TestBatch_MemoryIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newDirectNode(t).withLeases()
		token := n.apply(&fsm.Acquire{Key: "k", SessionId: "s"}).Token
		n.apply(&fsm.OpenSession{SessionId: "small", TtlMs: 10_000})
		n.expectStatuses(batchOfMany(6, keepAliveItem("s")), 200, 200, 200, 200, 429, 429)

		largest := batchOfMany(256, keepAliveItem("s"))
		for range 8 {
			n.unreadBatch(t.Context(), largest)
		}
		expect(t, n.as("client"), "POST /v1/batch "+largest, 429, "budget of 16 MiB")
		n.expectStatuses(batchBody(keepAliveItem("s"), keepAliveItem("small"), releaseItem("k", token, "s")), 429, 200, 200)
		expect(t, n.as("client"), "POST /v1/sessions/s/keepalive", 200, "0999")
		expect(t, n.as("admin"), "POST /v1/batch "+largest, 200, "0999")

		time.Sleep(time.Minute)
		expect(t, n.as("client"), "POST /v1/batch "+largest, 200, "0999")
	})
}
