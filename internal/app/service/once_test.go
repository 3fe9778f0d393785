package service

import (
	"testing"
	"testing/synctest"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/node/nodetest"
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
