package execcmd

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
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
