package client

import (
	"context"
	"log/slog"
	"runtime"
	"strings"
	"testing"
	"time"
)

type pointerError struct{ text string }

func (e *pointerError) Error() string { return e.text }

func TestAcquire_FaultyCallbacks(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{})
		for _, option := range []AcquireOption{nil, WithStallTimeout(-time.Second), WithStallTimeout(30)} {
			_, err := p.Acquire(t.Context(), "k", option)
			equal(t, "code", codeOf(err), "invalid_argument")
		}
		for want, end := range map[string]func(){"panic: wrong": func() { panic("wrong") }, "Goexit": runtime.Goexit} {
			p := c.client(Config{Retry: func(error) bool { end(); return true }})
			p.inject(refuse)
			_, err := p.Acquire(t.Context(), "k")
			if wantErr(t, err, ErrUnavailable); !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		}
	})
}

type panickingHandler struct {
	slog.Handler
	called context.CancelFunc
}

func (panickingHandler) Enabled(context.Context, slog.Level) bool { return true }

func (h panickingHandler) Handle(context.Context, slog.Record) error {
	h.called()
	panic("wrong")
}

func TestClient_SurvivesItsLogHandler(t *testing.T) {
	ctx, called := context.WithCancel(t.Context())
	c, err := New(Config{Addrs: []string{"http://0", "http://1"}, Logger: slog.New(panickingHandler{called: called})})
	must(t, err)
	c.prefer(1)
	<-ctx.Done()
	must(t, c.Close())
}
