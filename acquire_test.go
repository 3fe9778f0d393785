package miwnode_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/miwtest"
)

// startApps runs an App without declared work on every node.
func startApps(c *miwtest.Cluster) (apps []*miwnode.App) {
	for i := range c.Len() {
		apps = append(apps, c.Node(i).App())
		c.Node(i).Go(apps[i].Run)
	}
	return apps
}

// This test sleeps in a bubble.
func TestAcquire_LimitAdmitsInOrder(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		apps := startApps(c)
		var order lines
		for i := range 7 {
			go func() {
				l, err := apps[i%3].Acquire(t.Context(), "export", miwnode.Limit(2))
				if err != nil {
					t.Error(err)
					return
				}
				order.add("%d in %d as %s", i, l.Slot(), l.Key())
				time.Sleep(10 * time.Second)
				if err := l.Release(t.Context()); err != nil {
					t.Error(err)
				}
			}()
			time.Sleep(time.Second)
		}
		if _, err := apps[0].Acquire(t.Context(), "export", miwnode.Limit(2), miwnode.Try()); !errors.Is(err, miwnode.ErrHeld) || len(order.get()) != 2 {
			t.Errorf("with both slots taken: %v, %q", err, order.get())
		}
		time.Sleep(time.Minute)
		want := []string{"0 in 0 as export#0", "1 in 1 as export#1", "2 in 0 as export#0", "3 in 1 as export#1", "4 in 0 as export#0", "5 in 1 as export#1", "6 in 0 as export#0"}
		if !slices.Equal(order.get(), want) {
			t.Errorf("got %q", order.get())
		}
	})
}
