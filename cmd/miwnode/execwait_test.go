package main

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/internal/admin"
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

// The grant_bar_reason field of the status decides, not the text of a warning.
func TestExec_GrantBarField(t *testing.T) {
	for status, want := range map[string]string{
		`{"grant_bar":"10s","grant_bar_reason":"the cluster is new"}`: "the cluster is new",
		`{"warnings":["the cluster was recovered"]}`:                  "",
	} {
		node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, status) }))
		defer node.Close()
		c, err := admin.NewClient(admin.Config{Addr: node.URL})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		w := &leaseWaiter{e: &execution{client: c}}
		if got := w.describeGrantBar(t.Context()); got != want {
			t.Errorf("status %s: got %q, want %q", status, got, want)
		}
	}
}

func TestExec_SignalWithTheGrantIsNotLost(t *testing.T) {
	for i := range 1000 {
		e, signals := &execution{key: "k"}, &cli.SignalQueue{C: make(chan os.Signal, 1)}
		err := e.untilSignal(t.Context(), signals, func(ctx context.Context) error {
			signals.C <- syscall.SIGTERM
			if i%2 == 0 {
				<-ctx.Done()
			}
			return nil
		})
		if forwarded := len(signals.C) == 1; !forwarded && exitCodeOf(err) != 143 {
			t.Fatalf("attempt %d: the signal was consumed, and the wait returned %v", i, err)
		}
	}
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
