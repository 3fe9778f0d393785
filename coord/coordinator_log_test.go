package coord_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/coordtest"
)

// The tests in this file run in a bubble.

func TestCoordinator_LogsOnlyMovesOfHealthyWork(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		var log strings.Builder
		onlyMessage := func(_ []string, a slog.Attr) slog.Attr {
			if a.Key != slog.MessageKey {
				return slog.Attr{}
			}
			return a
		}
		runOneWorkload(t, w, nil, succeed, func(c *coord.CoordinatorConfig) {
			c.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{ReplaceAttr: onlyMessage}))
		})
		equalLines(t, strings.Split(log.String(), "\n"), `msg="joined the group"`, `msg="lease acquired"`, `msg="lease released"`, "")
	})
}

// A closing node ends its session while the leave may still be in flight.
func TestCoordinator_LeavesQuietlyWithItsNode(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		var log strings.Builder
		a := w.Join("a")
		a.Fault(func(op coordtest.Op) coordtest.Fault {
			if _, ok := op.(*fsm.LeaveGroup); ok {
				return coordtest.LoseReply
			}
			return coordtest.None
		})
		g := coord.Group{Name: "g", Workloads: []coord.Workload{{Key: "k"}}}
		c, err := coord.NewCoordinator(a, g, func(context.Context, coord.Workload, *coord.Lease) error { return nil }, func(c *coord.CoordinatorConfig) {
			c.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
		})
		equal(t, err, nil, "NewCoordinator")
		done := make(chan error)
		go func() { done <- c.Run(t.Context()) }()
		time.Sleep(time.Second)
		a.Leave()
		equal(t, <-done, nil, "Run")
		equal(t, log.String(), "", "warnings")
	})
}
