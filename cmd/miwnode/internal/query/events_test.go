package query

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
)

func TestEvents_SignalEndsABlockedWrite(t *testing.T) {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		fmt.Fprint(w, "event: lease.granted\ndata: {}\n\n")
	}))
	defer node.Close()
	c, err := admin.NewClient(admin.Config{Addr: node.URL})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	ctx, cancel := context.WithCancelCause(t.Context())
	reader, stdout := io.Pipe()
	defer reader.Close()
	go func() {
		_, _ = reader.Read(make([]byte, 1)) // the rest of the line is never read
		cancel(&cli.SignalError{Signal: syscall.SIGTERM})
	}()
	unblock := time.AfterFunc(30*time.Second, func() { reader.Close() })
	a := &cli.App{Stdout: stdout, Timeout: time.Minute}
	err = follow(ctx, a, c, url.Values{}, 0)
	if !unblock.Stop() || err != nil {
		t.Errorf("the signal did not end the command; it later returned %v", err)
	}
}
