package main

import (
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/internal/cli"
)

// After a recovery the key is free but cannot be granted yet.
func TestExec_ReportsBarredGrants(t *testing.T) {
	n := newCLI(t).startNode("a", "--bind", "127.0.0.1:0")
	n.signal(syscall.SIGTERM)
	n.ends(0)
	n.commandLine.run("recover", "--data-dir", n.dir, "--yes").ends(0)
	n.again()
	n.ready()
	n.commandLine.run("exec", "--key", "k", "--wait", "0s", "--", "true").ends(124).complains("was recovered and grants no lease")
}

func TestExec_BacksOff(t *testing.T) {
	for retryAfter, most := range map[string]int64{"": 9, "2": 3} {
		t.Run("Retry-After:"+retryAfter, func(t *testing.T) {
			var requests atomic.Int64
			node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				requests.Add(1)
				w.Header().Set("Retry-After", retryAfter)
				http.Error(w, `{"error":{"code":"overloaded","message":"no new session"}}`, http.StatusTooManyRequests)
			}))
			defer node.Close()
			newCLI(t).run("exec", "--addr", node.URL, "--key", "k", "--wait", "3s", "--", "true").ends(cli.ExitUnreachable)
			if n := requests.Load(); n > most {
				t.Errorf("%d requests, want at most %d", n, most)
			}
		})
	}
}
