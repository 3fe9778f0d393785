// The tests of this file run in a bubble.

package apptest

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/miwtest"
)

func TestProbes_WaitForTheKeys(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name, listed string
		declare      func(*miwnode.App) (set func(keys ...string) error)
	}{
		{"group", "refused tenants", func(app *miwnode.App) func(...string) error {
			g := app.Group("tenants", nil, func(_ context.Context, _ string, l *miwnode.Lease) error {
				<-l.Draining()
				return nil
			})
			return func(keys ...string) error { return g.SetKeys(keys) }
		}},
		{"schedules", "refused schedules/tenants/", func(app *miwnode.App) func(...string) error {
			s := app.Schedules("tenants", func(context.Context, string, miwnode.ScheduleRun) error { return nil })
			return func(keys ...string) error {
				entries := map[string]string{}
				for _, key := range keys {
					entries[key] = "@daily"
				}
				return s.Set(entries)
			}
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
				var setters [3]atomic.Value
				var without atomic.Bool
				set := func(i int, keys ...string) error { return setters[i].Load().(func(...string) error)(keys...) }
				c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
					app := n.App()
					app.Schedule("tenants2", "@daily", func(context.Context, miwnode.ScheduleRun) error { return nil })
					if !without.Load() {
						setters[n.Index()].Store(tc.declare(app))
					}
					return app.Run(ctx)
				})
				restart := func() {
					c.Restart(2)
					time.Sleep(20 * time.Second)
				}
				restart()
				for i := range c.Len() {
					wantProbes(t, c.Node(i), "") // nobody has keys
				}
				if err := set(0, "acme"); err != nil {
					t.Fatal(err)
				}
				time.Sleep(20 * time.Second)
				wantProbes(t, c.Node(1), "") // it has begun to pass
				wantAttention(t, c)

				const lacking = `other replicas declare keys for "tenants"`
				restart()
				wantProbes(t, c.Node(2), lacking)
				wantAttention(t, c, tc.listed)
				if !syncutil.IsClosed(c.Node(2).Ready()) {
					t.Error("the node's Ready waits for the keys")
				}
				if set(2, "") == nil {
					t.Fatal("an empty key is accepted")
				}
				wantProbes(t, c.Node(2), lacking)
				for _, keys := range [][]string{nil, {"acme"}} {
					restart()
					if err := set(2, keys...); err != nil {
						t.Fatal(err)
					}
					wantProbes(t, c.Node(2), "")
				}
				without.Store(true)
				restart()
				wantProbes(t, c.Node(2), "")
				wantAttention(t, c)
			})
		})
	}
}
