package api_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/node"
)

func TestKeepAlive_OmitsAKnownList(t *testing.T) {
	n := startReady(t)
	s := serve(t, n)
	id, other := s.session(`{"ttl": "60s"}`), s.session(`{"ttl": "60s"}`)
	keepAlive := func(known any) *response {
		return s.call("POST", "/v1/sessions/"+id+"/keepalive", "", apiclient.LeasesRevisionHeader, fmt.Sprint(known))
	}
	var known uint64
	wantList := func(want string) {
		t.Helper()
		got := keepAlive(known).ok(200)
		if raw := string(got.raw); !strings.Contains(raw, want) || strings.Contains(raw, "unchanged") {
			t.Fatalf("got %s, want a list with %s", raw, want)
		}
		known = got.number("leases_revision")
		s.call("POST", "/v1/leases/acquire", acquireBody(fmt.Sprint("other", known), other)).ok(200)
		if raw := string(keepAlive(known).ok(200).raw); strings.Contains(raw, `"leases"`) || !strings.Contains(raw, `"unchanged":true`) {
			t.Fatalf("got %s, want no list", raw)
		}
	}
	if raw := string(keepAlive(0).ok(200).raw); !strings.Contains(raw, `"leases":[]`) {
		t.Fatalf("got %s, want an empty list", raw)
	}
	token := s.call("POST", "/v1/leases/acquire", acquireBody("k", id)).ok(200).number("token")
	wantList(`"state":"held"`)
	known += 1000 // a revision that no list had
	wantList(`"state":"held"`)
	if raw := string(s.call("POST", "/v1/sessions/"+id+"/keepalive", "").ok(200).raw); strings.Contains(raw, "leases_revision") || !strings.Contains(raw, `"held"`) {
		t.Errorf("got %s without the header, want the plain list", raw)
	}
	s.call("POST", "/v1/leases/revoke", tokenBody("k", token)).ok(202)
	wantList(`"state":"revoked"`)
	s.call("POST", "/v1/leases/release", tokenBody("k", token, "session_id", id)).ok(200)
	wantList(`"leases":[]`)
	keepAlive("x").refused(400, "invalid_argument", apiclient.LeasesRevisionHeader)
	s.call("DELETE", "/v1/sessions/"+id, "").ok(204)
	keepAlive(known).refused(410, "session_expired")
}

// BenchmarkKeepAlive renews a session through the handler of a single node, for a client that
// has no list of leases, the previous one and the current one.
func BenchmarkKeepAlive(b *testing.B) {
	for _, leases := range []int{1, 1000, 100_000} {
		b.Run(fmt.Sprint("leases=", leases), func(b *testing.B) {
			n := startReady(b)
			acquireMany(b, n, "session", leases-1)
			h := api.Handler(n, api.WithToken("token"))
			changed, _ := n.View().SessionChanged("session")
			last, err := n.Propose(b.Context(), &fsm.Acquire{Key: "z", SessionId: "session"})
			if err != nil {
				b.Fatal(err)
			}
			for _, c := range [][2]string{{"listed", ""}, {"one change", fmt.Sprint(changed)}, {"unchanged", fmt.Sprint(last.Revision)}} {
				b.Run(c[0], func(b *testing.B) {
					b.ReportAllocs()
					size := 0
					for b.Loop() {
						r, w := httptest.NewRequest("POST", "/v1/sessions/session/keepalive", nil), httptest.NewRecorder()
						r.Header.Set("Authorization", "Bearer token")
						r.Header.Set(apiclient.LeasesSinceHeader, c[1])
						if h.ServeHTTP(w, r); w.Code != http.StatusOK {
							b.Fatal(w.Body)
						}
						size = w.Body.Len()
					}
					b.ReportMetric(float64(size), "B/response")
				})
			}
		})
	}
}

// acquireMany opens a session that holds count leases.
func acquireMany(b *testing.B, n *node.Node, session string, count int) {
	if _, err := n.Propose(b.Context(), &fsm.OpenSession{SessionId: session, TtlMs: 60_000}); err != nil {
		b.Fatal(err)
	}
	const callers = 500
	var wg sync.WaitGroup
	for c := range callers {
		wg.Go(func() {
			for i := c; i < count; i += callers {
				if _, err := n.Propose(b.Context(), &fsm.Acquire{Key: fmt.Sprintf("shard/%07d", i), SessionId: session}); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
}
