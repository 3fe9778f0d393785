// The tests of this file run in a bubble.

package apptest

import (
	"context"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

func TestSchedules_BlockedQueueNeedsAttention(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	const hangs = 24 * time.Hour
	for name, tc := range map[string]struct {
		limit    int
		takes    []time.Duration // the runs in the order of their start; the last value repeats
		listedAt time.Duration   // since the due time; 0 means never
	}{
		"one slot hangs":             {1, []time.Duration{hangs}, 11 * time.Minute},
		"one of two slots hangs":     {2, []time.Duration{hangs, 6 * time.Minute}, 0},
		"short runs, long queue":     {1, []time.Duration{9 * time.Minute}, 0},
		"runs that grow":             {1, []time.Duration{8 * time.Minute, 15 * time.Minute}, 0},
		"a hang after ordinary runs": {1, []time.Duration{8 * time.Minute, hangs}, 25 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
				takes := make(chan time.Duration, 6)
				for i := range cap(takes) {
					takes <- tc.takes[min(i, len(tc.takes)-1)]
				}
				due := time.Now().Truncate(time.Hour).Add(time.Minute)
				c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
					app := n.App()
					set := app.Schedules("nightly", func(ctx context.Context, _ string, _ miwnode.ScheduleRun) error {
						return syncutil.Sleep(ctx, <-takes)
					}, func(s *miwnode.ScheduleConfig) { s.MaxConcurrent = tc.limit })
					if err := set.Set(tenantRange(0, cap(takes), "1 0 * * *")); err != nil {
						return err
					}
					return app.Run(ctx)
				})
				for at := 30 * time.Second; at < 30*time.Minute; at += time.Minute {
					time.Sleep(time.Until(due.Add(at)))
					a := c.Node(0).Attention()
					if want := tc.listedAt != 0 && at > tc.listedAt; want != (a.Total == 1 && a.Counts["overdue"] == 1) || !want && a.Total > 0 {
						t.Fatalf("after %v the attention list is %+v", at, a)
					}
				}
			}, oneNode)
		})
	}
}
