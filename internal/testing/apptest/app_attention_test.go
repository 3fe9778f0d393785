// The tests of this file run in a bubble.

package apptest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/internal/wire"
	"github.com/miwnode/miwnode/miwtest"
	"github.com/miwnode/miwnode/node"
)

// wantAttention checks the status and the metrics of every running node. Entries are "kind key".
func wantAttention(t *testing.T, c *miwtest.Cluster, want ...string) {
	t.Helper()
	const token = "0123456789abcdef"
	for i := range c.Len() {
		if !c.Running(i) {
			continue
		}
		h := api.Handler(c.Node(i).Node, api.WithToken(token))
		var status wire.Attention
		if err := json.Unmarshal(serve(h, "GET", "/v1/status", token, "").Body.Bytes(), &status); err != nil {
			t.Fatal(err)
		}
		var got []string
		counts := map[string]int{"stuck": 0, "stalled": 0, "refused": 0, "unowned": 0, "overdue": 0, "failing": 0}
		for _, item := range status.Items {
			if item.Name != "" {
				item.Key = "workers/" + item.Name
			}
			got = append(got, item.Kind+" "+item.Key)
			counts[item.Kind]++
		}
		if !slices.Equal(got, want) || status.Total != len(want) {
			t.Fatalf("node %d lists %+v, want %q", i, status, want)
		}
		metrics := serve(h, "GET", "/metrics", token, "").Body.String()
		for kind, count := range counts {
			if line := fmt.Sprintf("miw_attention{kind=%q} %d\n", kind, count); !strings.Contains(metrics, line) {
				t.Fatalf("the metrics of node %d lack %s", i, line)
			}
		}
	}
}

// declareEach declares work of every type.
func declareEach(app *miwnode.App, check func() error) {
	work := func(ctx context.Context, l *miwnode.Lease) error {
		if err := check(); err != nil {
			return err
		}
		return hold(ctx, l)
	}
	app.Singleton("mailer", work)
	app.Group("shards", []string{"a"}, func(ctx context.Context, _ string, l *miwnode.Lease) error { return work(ctx, l) })
	app.Schedule("report", "@every 5s", func(context.Context, miwnode.ScheduleRun) error { return check() })
	app.Worker("indexer", func(ctx context.Context, r miwnode.WorkerRun) error { return work(ctx, r.Lease) })
}

func eachType(kind string) []string {
	return []string{kind + " mailer", kind + " schedules/report", kind + " shards/a", kind + " workers/indexer"}
}

// unownedLines counts the log records about unowned work.
type unownedLines struct{ atomic.Int32 }

func (c *unownedLines) Write(p []byte) (int, error) {
	c.Add(int32(strings.Count(string(p), "work is unowned")))
	return len(p), nil
}

func TestAttention_UnownedWorkOfADrainedNode(t *testing.T) {
	t.Parallel()
	var logged unownedLines
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		only := c.Leader()
		app := c.Node(only).App()
		declareEach(app, func() error { return nil })
		c.Node(only).Go(app.Run)
		time.Sleep(12 * time.Second)
		c.Drain(only)
		time.Sleep(9 * time.Second)
		wantAttention(t, c)
		time.Sleep(5 * time.Second)
		wantAttention(t, c, eachType("unowned")...)
		time.Sleep(20 * time.Second)
		wantAttention(t, c, eachType("unowned")...)
		if n := logged.Load(); n < 1 || n > 2 { // the releases may straddle an update
			t.Errorf("unowned work was logged %d times", n)
		}
		c.Undrain(only)
		time.Sleep(5 * time.Second)
		wantAttention(t, c)
	}, func(c *miwtest.Config) { c.Log = slog.New(slog.NewTextHandler(&logged, nil)) })
}

func TestAttention_NothingDuringADeployAndEverythingWithoutAQuorum(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		deploy(c, func(_ int, app *miwnode.App) { declareEach(app, func() error { return nil }) })
		for second := range 24 {
			if second%8 == 3 {
				c.Stop(second / 8)
				c.Start(second / 8)
				c.WaitReady()
			}
			time.Sleep(time.Second)
			wantAttention(t, c)
		}
		time.Sleep(10 * time.Second)
		c.Crash(1)
		c.Crash(2)
		time.Sleep(node.Timing{}.WithDefaults().SessionTTL + 11*time.Second)
		wantAttention(t, c, eachType("unowned")...)
	})
}

func TestAttention_FailingWorkRecovers(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var fixed atomic.Bool
		deploy(c, func(_ int, app *miwnode.App) {
			declareEach(app, func() error {
				if fixed.Load() {
					return nil
				}
				return errors.New("no database")
			})
		})
		for range 6 {
			time.Sleep(8 * time.Second)
			wantAttention(t, c, eachType("failing")...)
		}
		fixed.Store(true)
		time.Sleep(125 * time.Second) // the longest backoff, and a minute of the retry
		wantAttention(t, c, "failing workers/indexer")
		time.Sleep(210 * time.Second) // a worker needs five minutes
		wantAttention(t, c)
	})
}

func TestAttention_OverdueSchedule(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app, unblock := c.Node(0).App(), make(chan struct{})
		app.Schedule("blocked", "@every 2s", func(ctx context.Context, _ miwnode.ScheduleRun) error {
			select {
			case <-unblock:
			case <-ctx.Done():
			}
			return nil
		})
		app.Schedule("jittered", "@every 2s", func(context.Context, miwnode.ScheduleRun) error { return nil },
			func(c *miwnode.ScheduleConfig) { c.Jitter = 24 * time.Hour })
		c.Node(0).Go(app.Run)
		time.Sleep(time.Minute)
		wantAttention(t, c)
		time.Sleep(15 * time.Second)
		wantAttention(t, c, "overdue schedules/blocked")
		close(unblock)
		time.Sleep(5 * time.Second)
		wantAttention(t, c)
	})
}

func TestAttention_StalledAndStuckRuns(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		c.Expect(miwtest.Stuck)
		app, unblock := c.Node(0).App(), make(chan struct{})
		app.Singleton("silent", hold, func(c *miwnode.SingletonConfig) { c.StallTimeout = 2 * time.Second })
		app.Singleton("blocked", func(context.Context, *miwnode.Lease) error { <-unblock; return nil })
		c.Node(0).Go(app.Run)
		defer close(unblock)
		time.Sleep(4 * time.Second)
		wantAttention(t, c, "stalled silent")
		c.Drain(0)
		time.Sleep(node.DefaultDrainTimeout + node.DefaultKillTimeout + 2*time.Second)
		wantAttention(t, c, "stuck blocked", "unowned silent")
	})
}

// fullCluster refuses declarations while full is set.
type fullCluster struct {
	worker.Cluster
	full atomic.Bool
}

func (c *fullCluster) Submit(ctx context.Context, op fsm.Op) (*fsm.Result, error) {
	refused := false
	switch op := op.(type) {
	case *fsm.JoinGroup, *fsm.CreateWorker:
		refused = true
	case *fsm.Acquire:
		refused = op.Key == "mailer"
	}
	if refused && c.full.Load() {
		return &fsm.Result{Code: uint32(fsm.CodeOverloaded), Message: "the state is full"}, nil
	}
	return c.Cluster.Submit(ctx, op)
}

func TestAttention_RefusedDeclarations(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		cluster := &fullCluster{Cluster: c.Node(0)}
		cluster.full.Store(true)
		app := service.NewApp(service.NewSimulated(cluster, c.Node(0).Node, slog.New(slog.DiscardHandler)), miwnode.Config{}).(*miwnode.App)
		declareEach(app, func() error { return nil })
		c.Node(0).Go(app.Run)
		time.Sleep(6 * time.Second)
		wantAttention(t, c, "refused mailer", "refused schedules", "refused shards", "refused workers/wvns2k6ous2zkvn67hzkr4dwl3y")
		cluster.full.Store(false)
		time.Sleep(20 * time.Second)
		wantAttention(t, c)
	})
}
