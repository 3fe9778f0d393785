package apptest

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord"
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

func TestAcquire_ErrorsTellTheCause(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		apps := startApps(c)
		acquire := func(i int, key string) error {
			_, err := apps[i].Acquire(t.Context(), key, miwnode.WaitAtMost(3*time.Second))
			return err
		}
		outage := func(err error) bool {
			return errors.Is(err, miwnode.ErrNoQuorum) || errors.Is(err, miwnode.ErrUncertain)
		}
		held, err := apps[0].Acquire(t.Context(), "held")
		if err != nil {
			t.Fatal(err)
		}
		if err := acquire(1, "held"); !errors.Is(err, miwnode.ErrWaitTimeout) || outage(err) {
			t.Errorf("on a held key: %v", err)
		}
		if err := held.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		c.Drain(1)
		if _, err := coord.Acquire(t.Context(), apps[1].Cluster(), "free"); !errors.Is(err, miwnode.ErrDraining) {
			t.Errorf("coord.Acquire on a drained replica: %v", err)
		}
		c.Stop(1)
		if err := acquire(1, "free"); !errors.Is(err, miwnode.ErrClosing) {
			t.Errorf("on a stopped replica: %v", err)
		}
		c.Crash(2)
		if err := acquire(0, "free"); !errors.Is(err, miwnode.ErrWaitTimeout) || !outage(err) {
			t.Errorf("without a quorum: %v", err)
		}
	})
}
