package loadtest

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
	"github.com/miwnode/miwnode/node"
)

// Every workload of a broken release fails until its backoff is long. The next release runs them at once,
// if its label says that it is another.
func TestNewVersionEndsTheBackoff(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for _, labelled := range []bool{true, false} {
		t.Run(fmt.Sprint("labelled=", labelled), func(t *testing.T) {
			var fixed atomic.Bool
			label := func(c *miwtest.Config) {
				c.Edit = func(_ int, cfg *node.Config) {
					cfg.Labels = map[string]string{"version": fmt.Sprint(labelled && fixed.Load())}
				}
			}
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
				c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
					app, broken := n.App(), !fixed.Load()
					app.Group("g", miwnode.Shards(30), func(ctx context.Context, _ string, l *miwnode.Lease) error {
						if broken {
							return errors.New("broken")
						}
						l.Sleep(ctx, time.Hour)
						return nil
					})
					return app.Run(ctx)
				})
				time.Sleep(3 * time.Minute)
				fixed.Store(true)
				for i := range 3 {
					c.Restart(i)
					c.WaitReady()
				}
				time.Sleep(2 * time.Second)
				counts := (&fleet{Cluster: c, size: 30}).counts()
				if running := counts[0] + counts[1] + counts[2]; (running == 30) != labelled {
					t.Errorf("%d of 30 workloads run", running)
				}
			}, label)
		})
	}
}
