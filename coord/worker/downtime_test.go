package worker_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

// A worker that waits for its restart keeps its lease, but is not running.
func TestDowntime_IncludesTheWaitForARestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 1})
		c.WaitReady()
		cat, created, stop := startFailingWorker(t, c)
		defer stop()
		c.Until(time.Minute, "the second failure", func() bool { f := failureOf(cat.Client, created.ID); return f != nil && f.Count == 2 })
		time.Sleep(7 * time.Second)
		key := fsm.WorkloadKey(fsm.WorkersGroup, created.ID)
		l, _ := c.Node(0).View().Lease(key)
		if _, err := c.Node(0).Submit(t.Context(), &fsm.Revoke{Key: key, Token: l.Token}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Second)
		e := c.Node(0).View().History(fsm.HistoryQuery{Key: key})[1]
		equal(t, e.DowntimeKind, fsm.DowntimeMeasured, "kind")
		equal(t, (e.Downtime - e.Gap).Round(time.Second), 7*time.Second, "downtime under the lease")
	})
}

func TestDowntime_ExcludesIdleTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 1})
		c.WaitReady()
		cat, err := worker.NewCatalog(c.Node(0), alwaysFailing(nil, time.Minute))
		if err != nil {
			t.Fatal(err)
		}
		var running sync.WaitGroup
		defer running.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		running.Go(func() { _ = cat.Run(ctx) })
		created, err := cat.Create(ctx, worker.Spec{Name: "x", Runtime: worker.RuntimeFunc, Source: "f", Start: true, Restart: worker.RestartAlways})
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(15 * time.Second)
		key := fsm.WorkerKey(created.ID)
		l, _ := c.Node(0).View().Lease(key)
		if _, err := c.Node(0).Submit(ctx, &fsm.Revoke{Key: key, Token: l.Token}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Second)
		e := c.Node(0).View().History(fsm.HistoryQuery{Key: key})[1]
		equal(t, e.DowntimeKind, fsm.DowntimeMeasured, "kind")
		equal(t, (e.Downtime - e.Gap).Round(time.Second), 0, "downtime under the lease")

		for _, op := range []fsm.Op{
			&fsm.StopWorker{WorkerId: created.ID},
			&fsm.StartWorker{WorkerId: created.ID},
			&fsm.SetPause{Group: fsm.WorkersGroup, Workload: created.ID, Paused: true},
			&fsm.SetPause{Group: fsm.WorkersGroup, Workload: created.ID},
		} {
			if r, err := c.Node(0).Submit(ctx, op); err != nil || r.Code != 0 {
				t.Fatalf("%T: %v, %v", op, r, err)
			}
			time.Sleep(5 * time.Second)
		}
		grants := c.Node(0).View().History(fsm.HistoryQuery{Key: key})
		equal(t, grants[2].DowntimeKind, fsm.DowntimeIdle, "after a stop")
		equal(t, grants[3].DowntimeKind, fsm.DowntimeIdle, "after a pause")
	})
}
