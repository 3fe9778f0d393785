package uiserver

import (
	"bufio"
	"io"
	"net/http"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

func drop(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }

func truncate(w http.ResponseWriter, r *http.Request) {
	_, _ = io.WriteString(w, `{"revision":`)
	_ = http.NewResponseController(w).Flush()
	drop(w, r)
}

func closing(w http.ResponseWriter, _ *http.Request) {
	http.Error(w, `{"error":{"code":"closing"}}`, http.StatusServiceUnavailable)
}

// A node dies during a request. Reads move to the next node; writes do only if they were not sent.
func TestFailover(t *testing.T) {
	for _, c := range []struct {
		name   string
		fail   http.HandlerFunc // nil: nothing listens
		status int              // of a write
		text   string
	}{
		{"not listening", nil, 200, `"body":"text"`},
		{"no response", drop, 504, `"code":"uncertain"`},
		{"half a response", truncate, 504, `"code":"uncertain"`},
		{"error response", closing, 503, `"code":"closing"`},
	} {
		t.Run(c.name, func(t *testing.T) {
			dying, next := clientOf(t, filepath.Join(t.TempDir(), "s")), fakeNode(t, echo)
			if c.fail != nil {
				dying = fakeNode(t, c.fail)
			}
			var dead atomic.Bool
			b := start(t, Config{Node: func() *apiclient.Client {
				if dead.Swap(true) {
					return next
				}
				return dying
			}}).signIn()
			b.call("GET /v1/status", "").is(200, "GET /v1/status")
			dead.Store(false)
			b.call("POST /v1/groups/g/plan", "text").is(200, `"body":"text"`)
			dead.Store(false)
			b.call("POST /v1/groups/g/move", "text").is(c.status, c.text)
		})
	}
}

func TestHungNode(t *testing.T) {
	cfg := only(fakeNode(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }))
	cfg.Timeout = 20 * time.Millisecond
	start(t, cfg).signIn().call("GET /v1/status", "").is(503, `"code":"not_ready"`, "no response within 20ms")
}

// An event arrives while the stream is open, and the loss of the node ends the stream cleanly.
func TestStreamOfDyingNode(t *testing.T) {
	die := make(chan struct{})
	b := start(t, only(fakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		_, _ = io.WriteString(w, "id: 1.0\n")
		_ = http.NewResponseController(w).Flush()
		select {
		case <-die:
		case <-r.Context().Done():
		}
		drop(w, r)
	}))).signIn()
	resp, err := b.send("GET /v1/events", "")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	stream := bufio.NewReader(resp.Body)
	if line, err := stream.ReadString('\n'); line != "id: 1.0\n" {
		t.Fatalf("read %q, %v", line, err)
	}
	close(die)
	if rest, err := io.ReadAll(stream); len(rest) > 0 || err != nil {
		t.Errorf("the stream ended with %q, %v", rest, err)
	}
}
