package execcmd

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

// exec gives up on a silent node soon after the wait, but not before a slow node could
// respond.
func TestExec_OpenWithin(t *testing.T) {
	for wait, want := range map[time.Duration]time.Duration{0: 1500 * time.Millisecond, 10 * time.Second: 10400 * time.Millisecond} {
		if got := openWithin(wait); got != want {
			t.Errorf("--wait %v: got %v, want %v", wait, got, want)
		}
	}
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
		if forwarded := len(signals.C) == 1; !forwarded && cli.ExitCodeOf(err) != 143 {
			t.Fatalf("attempt %d: the signal was consumed, and the wait returned %v", i, err)
		}
	}
}

// A node creates its data directory before its socket.
func TestExec_WaitsForStartingNodeToShareSocket(t *testing.T) {
	denied := &apiclient.UnreachableError{Addr: "miw.sock", Err: syscall.EACCES}
	synctest.Test(t, func(t *testing.T) {
		w := &leaseWaiter{e: &execution{}, reported: "outage"}
		if w.recordResult(denied); w.mayBeStarting() {
			t.Error("a denial without an outage is tolerated")
		}
		w.recordResult(&apiclient.UnreachableError{Addr: "miw.sock", Err: syscall.ENOENT})
		time.Sleep(4 * time.Second)
		if w.recordResult(denied); !w.mayBeStarting() {
			t.Error("a denial 4s after an outage ends the wait")
		}
		time.Sleep(time.Second)
		if w.recordResult(denied); w.mayBeStarting() {
			t.Error("a denial 5s after an outage is tolerated")
		}
	})
}

// A grant without a guard could use up a minimum hold, and a slow guard must not use up --wait.
func TestExec_AsksForTheLeaseOnceTheGuardRuns(t *testing.T) {
	for name, guardErr := range map[string]error{"slow": nil, "failed": errors.New("no guard")} {
		t.Run(name, func(t *testing.T) {
			var acquires atomic.Int64
			node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/v1/leases/acquire" {
					acquires.Add(1)
				}
				w.Header().Set("Content-Type", "application/json")
				fmt.Fprint(w, `{"revision":1,"session_id":"s","ttl":"60s","trusted_for":"50s","key":"k","token":1,"leases":[{"key":"k","token":1,"state":"held"}]}`)
			}))
			defer node.Close()
			c, err := admin.NewClient(admin.Config{Addr: node.URL})
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			e := &execution{a: &cli.App{Timeout: time.Minute}, client: c, key: "k", argv: []string{"true"}, ttl: time.Minute, limited: true, disableWatch: true}
			w, err := e.newWaiter()
			if err != nil {
				t.Fatal(err)
			}
			defer w.leases.Close()
			_, lease, err := w.acquire(t.Context(), func() error {
				if guardErr == nil {
					<-time.After(waitGrace)
				}
				if acquires.Load() != 0 {
					t.Error("the lease was requested before the guard ran")
				}
				return guardErr
			})
			if want := guardErr == nil; !errors.Is(err, guardErr) || (lease != nil) != want || (acquires.Load() > 0) != want {
				t.Errorf("got lease %v after %d requests: %v", lease != nil, acquires.Load(), err)
			}
		})
	}
}
