// The tests of this file run in a bubble.

package apptest

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/miwtest"
)

func TestPoll_WaitsForOncesAndReportsFailures(t *testing.T) {
	t.Parallel()
	log := new(leaseLog)
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var migrated atomic.Bool
		var mode atomic.Value
		mode.Store("error")
		deploy(c, func(_ int, app *miwnode.App) {
			app.Keyed("tenants", holdTenant).Poll(5*time.Second, func(context.Context) (map[string]tenant, error) {
				if !migrated.Load() {
					t.Error("load is called before the Once has succeeded")
				}
				switch mode.Load() {
				case "error":
					return map[string]tenant{}, errors.New("no such table")
				case "panic":
					panic("nil row")
				case "hang":
					<-t.Context().Done()
				}
				return tenantsOf("1", "a"), nil
			})
			app.Once("migrate", func(context.Context, *miwnode.Lease) error {
				time.Sleep(3 * time.Second)
				migrated.Store(true)
				return nil
			})
		})
		time.Sleep(15 * time.Second)
		wantProbes(t, c.Node(0), `the keys of group "tenants" have not been loaded`)
		wantAttention(t, c, "refused tenants")
		if got := log.matching(anyWarning + ".*no such table"); len(got) != 1 {
			t.Errorf("want one warning, got %q", got)
		}
		for _, failure := range []string{"error", "panic", "hang"} {
			mode.Store("ok")
			time.Sleep(7 * time.Second)
			wantProbes(t, c.Node(0), "")
			wantAttention(t, c)
			mode.Store(failure)
			time.Sleep(38 * time.Second)
			wantProbes(t, c.Node(0), "")
			wantAttention(t, c, "refused tenants")
		}
		if runs := c.Runs("tenants/a"); len(runs) != 1 || c.Owner("tenants/a") != 0 {
			t.Errorf("the runs are %v, want one that continues", runs)
		}
		c.Stop(0) // the hung load does not delay that
	}, oneNode, func(c *miwtest.Config) { c.Log = log.logger() })
}

func TestPoll_RetriesTheFirstLoadSoon(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var loads atomic.Int32
		deploy(c, func(_ int, app *miwnode.App) {
			app.Keyed("tenants", holdTenant).Poll(time.Hour, func(context.Context) (map[string]tenant, error) {
				if loads.Add(1) < 3 {
					return nil, errors.New("connection refused")
				}
				return nil, nil
			})
		})
		time.Sleep(20 * time.Second)
		if wantProbes(t, c.Node(0), ""); loads.Load() != 3 {
			t.Errorf("%d loads, want 3", loads.Load())
		}
	}, oneNode)
}

func TestPoll_DoesNotUndoASet(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app := c.Node(0).App()
		k := app.Keyed("tenants", holdTenant)
		k.Poll(time.Minute, func(context.Context) (map[string]tenant, error) {
			time.Sleep(2 * time.Second)
			return tenantsOf("old", "a"), nil
		})
		c.Node(0).Go(app.Run)
		time.Sleep(time.Second)
		if err := k.Set(tenantsOf("new", "a")); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		if value, _ := k.Get("a"); value.password != "new" {
			t.Errorf("the value is %q", value.password)
		}
	}, oneNode)
}
