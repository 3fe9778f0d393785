package service

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

func TestDiscardCheckpoint_DelayedCommandKeepsLaterWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		c, ctx := nodetest.New(t, nodetest.Config{}), t.Context()
		c.WaitReady()
		l, err := coord.Acquire(ctx, c.Node(0), "k")
		must(err)
		must(l.Checkpoint(ctx, []byte("old")))
		old, _ := c.Node(0).View().Checkpoint("k")
		for i, want := range []string{"", "new"} {
			must(discardCheckpoint(ctx, c.Node(i), old))
			c.Converge()
			if got, err := l.LastCheckpoint(ctx); string(got) != want || err != nil {
				t.Errorf("after the command of node %d: %q, %v", i, got, err)
			}
			must(l.Checkpoint(ctx, []byte("new")))
		}
		must(l.Release(ctx))
	})
}

// signalledNode is a node whose guard the test stands in for.
type signalledNode struct {
	worker.Cluster
	signals atomic.Uint64
}

func (n *signalledNode) Terminations() (uint64, bool) { return n.signals.Load(), true }

// The work may have run a command that got the signal first. The wait for the signal is not a stall.
func TestOnce_RunsAgainAfterASignalToAllProcesses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 1})
		c.WaitReady()
		s := NewSimulated(c.Node(0), c.Node(0), slog.New(slog.DiscardHandler))
		hook, runs := &signalledNode{Cluster: s.Cluster}, 0
		s.Cluster = hook
		err := s.Once("k", func(context.Context, *coord.Lease) error {
			if runs++; runs == 1 {
				time.AfterFunc(150*time.Millisecond, func() { hook.signals.Add(1) })
			}
			return nil
		}, coord.RunnerConfig{StallTimeout: 100 * time.Millisecond})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if s.runOnces(ctx); runs != 2 || !s.onceDone("k") {
			t.Errorf("got %d runs and done=%v, want 2 and true", runs, s.onceDone("k"))
		}
	})
}
