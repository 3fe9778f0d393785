package node_test

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

// faultyHandler is called with the name of each slog.Handler method that is used.
type faultyHandler func(method string)

func (h faultyHandler) Enabled(context.Context, slog.Level) bool  { h("Enabled"); return true }
func (h faultyHandler) Handle(context.Context, slog.Record) error { h("Handle"); return nil }
func (h faultyHandler) WithAttrs([]slog.Attr) slog.Handler        { h("WithAttrs"); return h }
func (h faultyHandler) WithGroup(string) slog.Handler             { return h }

func TestLog_FaultyHandler(t *testing.T) {
	t.Parallel()
	for _, method := range []string{"Enabled", "Handle", "WithAttrs"} {
		for _, fault := range []string{"blocks", "panics"} {
			t.Run(method+" "+fault, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					log := slog.New(faultyHandler(func(called string) {
						if called == method && fault == "panics" {
							panic("broken handler")
						} else if called == method {
							<-t.Context().Done()
						}
					}))
					c := nodetest.New(t, nodetest.Config{Log: log})
					c.WaitReady()
					leader := c.WaitLeader()
					acquire(t, c, (leader+1)%3, "k")
					c.Crash((leader + 1) % 3)

					// The runner gets the key only if the leader expires the session.
					started := false
					must(t, coord.NewRunner(c.Node(leader), "k", func(context.Context, *coord.Lease) error { return nil }, func(cfg *coord.RunnerConfig) {
						cfg.Logger, cfg.Restart = log, coord.RestartOnFailure
						cfg.Hooks.Started = func(*coord.Lease, int) { started = true }
					}).Run(c.Context(20*time.Second)))
					if !started {
						t.Error("the runner did not start")
					}

					lease, err := coord.Acquire(c.Context(time.Minute), c.Node(leader), "k", coord.WithLogger(log))
					must(t, err)
					go func() {
						<-lease.Draining()
						_ = lease.Release(t.Context())
					}()
					start := time.Now()
					must(t, c.Stop(leader))
					if took := time.Since(start); took > 5*time.Second {
						t.Errorf("shutdown took %v", took)
					}
				})
			})
		}
	}
}
