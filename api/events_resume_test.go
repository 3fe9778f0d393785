package api_test

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/fsm"
)

// readStream reads a stream of n until its timeout, in simulated time. It returns the types of its
// events, and the ID that a reader would resume from.
func readStream(t *testing.T, n api.Node, query, lastID string) (types []string, resumeID string) {
	t.Helper()
	w := httptest.NewRecorder()
	h := api.Handler(n, api.WithToken("token"))
	synctest.Test(t, func(t *testing.T) {
		r := httptest.NewRequestWithContext(t.Context(), "GET", "/v1/events?"+query, nil)
		r.Header.Set("Authorization", "Bearer token")
		r.Header.Set("Last-Event-ID", lastID)
		h.ServeHTTP(w, r)
	})
	if w.Code != http.StatusOK {
		t.Fatalf("status %d: %s", w.Code, w.Body)
	}
	resumeID = lastID
	for line := range strings.SplitSeq(w.Body.String(), "\n") {
		switch name, value, _ := strings.Cut(line, ": "); name {
		case "id":
			resumeID = value
		case "event":
			types = append(types, value)
		}
	}
	return types, resumeID
}

// A stream that is resumed from any ID that a node has sent neither repeats nor skips an event.
func TestEvents_Resume(t *testing.T) {
	n := startReady(t)
	state, apply := wrappedRing()
	replica := func() api.Node {
		view := state.View()
		return viewNode{Node: n, view: func() *fsm.View { return view }}
	}
	at35 := replica()
	apply(36, &fsm.OpenSession{SessionId: "another-session-of-the-test", TtlMs: 10000})
	at36 := replica()
	apply(37, &fsm.Acquire{Key: "k", SessionId: "session-of-the-test"})
	at37 := replica()

	type connection struct {
		to    api.Node
		query string // a timeout above 15s includes a heartbeat
		want  []string
	}
	after35 := connection{at37, "timeout=1s", []string{"session.opened", "lease.granted"}}
	after36 := connection{at37, "timeout=1s", []string{"lease.granted"}}
	for name, tt := range map[string]struct {
		lastID      string
		connections []connection
	}{
		"after a resync":                 {"", []connection{{at35, "since=2&timeout=1s", []string{"resync"}}, after35}},
		"after a resync and a heartbeat": {"", []connection{{at35, "since=2&timeout=20s", []string{"resync"}}, after35}},
		"after an older node's resync":   {"35.0", []connection{after35}},
		"within a revision":              {"35.1999", []connection{{at35, "timeout=20s", []string{"lease.ended"}}, after35}},
		"past filtered events":           {"", []connection{{at36, "since=34&type=job.*&timeout=20s", nil}, after36}},
		"before the first event":         {"", []connection{{at35, "timeout=1s", nil}, after35}},
		"through a node that is behind":  {"", []connection{{at36, "since=2&timeout=1s", []string{"resync"}}, {at35, "since=2&timeout=20s", nil}, after36}},
	} {
		t.Run(name, func(t *testing.T) {
			id := tt.lastID
			for i, c := range tt.connections {
				got, next := readStream(t, c.to, c.query, id)
				if !slices.Equal(got, c.want) {
					t.Fatalf("connection %d, after %q: got %d events, starting with %v, want %v", i+1, id, len(got), got[:min(3, len(got))], c.want)
				}
				id = next
			}
		})
	}
}
