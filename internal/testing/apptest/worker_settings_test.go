// The tests of this file run in a bubble.

package apptest

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/internal/shared/workerid"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

func TestWorker_RunsWithTheSettingsOfItsReplica(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var release, running atomic.Value
		release.Store("1")
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			app, v := n.App(), release.Load().(string)
			app.Worker("reindex", func(_ context.Context, r miwnode.WorkerRun) error {
				running.Store(fmt.Sprintf("code %s: %v %v %s", v, r.Args, r.Env, r.Config))
				<-r.Draining()
				return nil
			}, func(s *miwnode.WorkerSpec) {
				s.Args, s.Env, s.Config = []string{"v" + v}, map[string]string{"A": v, "ONLY" + v: "x"}, []byte(v)
			})
			return app.Run(ctx)
		})
		id := workerid.Declared("reindex")
		want := func(run string, attention ...string) {
			t.Helper()
			time.Sleep(20 * time.Second)
			if got := running.Load(); got != run {
				t.Fatalf("the run has %q, want %q", got, run)
			}
			wantAttention(t, c, attention...)
		}
		deploy := func(v string, nodes ...int) {
			release.Store(v)
			for _, i := range nodes {
				c.Restart(i)
				c.WaitReady()
			}
		}
		reload := func(s worker.Settings) {
			if _, err := worker.NewClient(c.Node(0)).Reload(t.Context(), id, worker.Source{}, worker.With(s)); err != nil {
				t.Fatal(err)
			}
		}
		want("code 1: [v1] map[A:1 ONLY1:x] 1")
		owner := c.Owner("workers/" + id)
		deploy("2", (owner+1)%3, (owner+2)%3)
		reload(worker.Settings{})
		want("code 1: [v1] map[A:1 ONLY1:x] 1")
		deploy("2", owner)
		want("code 2: [v2] map[A:2 ONLY2:x] 2")

		// The operator returns to the arguments that the record was created with.
		reload(worker.Settings{Args: []string{"v1"}, Env: map[string]string{"LOG": "debug"}, UnsetEnv: []string{"A"}})
		want("code 2: [v1] map[LOG:debug ONLY2:x] 2", "overridden workers/reindex")
		deploy("3", 0, 1, 2)
		want("code 3: [v1] map[LOG:debug ONLY3:x] 3", "overridden workers/reindex")
		reload(worker.Settings{Args: []string{"v3"}, Env: map[string]string{"A": "3"}, UnsetEnv: []string{"LOG"}})
		want("code 3: [v3] map[A:3 ONLY3:x] 3")
	})
}

func TestWorker_OutlastsAnOutageAndFollowsItsRestartPolicy(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var restart atomic.Value
		var runs atomic.Int64
		restart.Store("")
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			app := n.App()
			app.Worker("sync", func(context.Context, miwnode.WorkerRun) error {
				runs.Add(1)
				return errors.New("the database is down")
			}, func(s *miwnode.WorkerSpec) { s.Restart = restart.Load().(string) })
			return app.Run(ctx)
		})
		time.Sleep(20 * time.Minute)
		if n := runs.Load(); n < 35 {
			t.Errorf("%d runs in 20 minutes", n)
		}
		wantAttention(t, c, "failing workers/sync")
		restart.Store(worker.RestartNever)
		c.Stop(0)
		runs.Store(0)
		c.Start(0)
		time.Sleep(time.Minute)
		if n := runs.Load(); n != 1 {
			t.Errorf("%d runs after a deploy that ends the restarts", n)
		}
	}, oneNode)
}
