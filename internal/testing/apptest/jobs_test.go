package apptest

// These tests run in a bubble.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

func TestJobs_SeesEachTickOnEveryReplica(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		apps, _ := echoApps(t, c)
		for i := range 9 {
			l, err := apps[i%3].Acquire(t.Context(), "import")
			expectErr(t, err, nil)
			time.Sleep(time.Second)
			began := time.Now()
			expectErr(t, l.Record(t.Context(), fmt.Sprint("batch ", i)), nil)
			jobs, err := apps[(i+1)%3].Jobs(t.Context())
			if expectErr(t, err, nil); len(jobs) != 1 || jobs[0].LastAt.Before(began) || jobs[0].LastAt.After(time.Now()) {
				t.Fatalf("after tick %d at %v: %+v", i, began, jobs)
			}
			n := c.Node(i % 3)
			want := miwnode.Job{Key: "import", Total: uint64(i + 1), LastAt: jobs[0].LastAt, Outcome: fmt.Sprint("batch ", i), InstanceID: n.InstanceID(), NodeID: n.ID()}
			if jobs[0] != want {
				t.Errorf("got %+v, want %+v", jobs[0], want)
			}
			expectErr(t, l.Release(t.Context()), nil)
		}
	})
}

func TestJobs_ScheduleHasNoTickBeforeItsFirstRun(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app := c.Node(0).App()
		app.Schedule("report", "0 6 * * *", holdRun)
		app.Group("shards", miwnode.Shards(2), holdKey).ShardKey("id") // has internal records
		c.Node(0).Go(app.Run)
		time.Sleep(2 * time.Minute)
		if jobs, err := app.Jobs(t.Context()); !slices.Equal(jobs, []miwnode.Job{{Key: "schedules/report"}}) || c.Node(0).View().JobCount() < 2 {
			t.Errorf("got %+v of %d jobs, %v", jobs, c.Node(0).View().JobCount(), err)
		}
	})
}

func TestRecord_Outcomes(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app, l := acquireOnNewApp(t, c)
		defer l.Release(t.Context())
		c.Drain(0) // the lease stays valid
		for _, tc := range []struct {
			outcome, want string
			total         uint64
			err           error
		}{
			{"", "done", 1, nil},
			{"lost", "done", 1, miwnode.ErrInvalidArgument},
			{"started", "started", 2, nil},
			{"sent", "sent", 2, nil},
			{strings.Repeat("x", 100), strings.Repeat("x", 60), 3, nil},
		} {
			expectErr(t, l.Record(t.Context(), tc.outcome), tc.err)
			if jobs, err := app.Jobs(t.Context()); len(jobs) != 1 || jobs[0].Total != tc.total || !strings.HasPrefix(jobs[0].Outcome, tc.want) {
				t.Errorf("after %q: %+v, %v", tc.outcome, jobs, err)
			}
		}
	})
}

func TestRecord_FailsOnceTheLeaseHasEnded(t *testing.T) {
	t.Parallel()
	for want, end := range map[error]func(*miwtest.Cluster){
		miwnode.ErrRevoked: func(c *miwtest.Cluster) { c.Revoke("import"); time.Sleep(100 * time.Millisecond) },
		miwnode.ErrLost:    func(c *miwtest.Cluster) { c.Isolate(0) }, // the call waits until the lease is lost
	} {
		miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
			_, l := acquireOnNewApp(t, c)
			defer l.Release(t.Context())
			end(c)
			expectErr(t, l.Record(t.Context(), "sent"), want)
			if _, ok := c.Node(1).View().Job("import"); ok {
				t.Errorf("the tick was recorded despite %v", want)
			}
		})
	}
}

func TestRecord_IsRefusedInAScheduledRun(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var ran atomic.Bool
		app := c.Node(0).App()
		app.Schedule("report", "* * * * *", func(ctx context.Context, r miwnode.ScheduleRun) error {
			defer ran.Store(true)
			for _, outcome := range []string{"failed", "succeeded", "started", "sent"} {
				if err := r.Lease.Record(ctx, outcome); !errors.Is(err, miwnode.ErrWrongState) || !strings.Contains(err.Error(), "a schedule records its own runs") {
					t.Errorf("%s: got %v", outcome, err)
				}
			}
			if jobs, err := app.Jobs(ctx); len(jobs) != 1 || jobs[0].Outcome != "started" {
				t.Errorf("during the run: %+v, %v", jobs, err)
			}
			return nil
		})
		c.Node(0).Go(app.Run)
		c.Until(2*time.Minute, "a run", ran.Load)
		time.Sleep(time.Second)
		if jobs, err := app.Jobs(t.Context()); len(jobs) != 1 || jobs[0].Total != 1 || jobs[0].Outcome != "succeeded" {
			t.Errorf("after the run: %+v, %v", jobs, err)
		}
	})
}

func TestRecord_LeavesTheStatusOfAWorkerAlone(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var done atomic.Bool
		app := c.Node(0).App()
		app.Worker("indexer", func(ctx context.Context, r miwnode.WorkerRun) error {
			for _, outcome := range slices.Repeat([]string{"started", "succeeded", "recovered", "reloading", "failed"}, 10) {
				err := r.Lease.Record(ctx, outcome)
				w, getErr := app.Workers().Get(ctx, "indexer")
				if err != nil || getErr != nil || w.State != miwnode.WorkerRunning || w.Switching || (w.Failing != nil) != (r.Number == 2) {
					t.Errorf("run %d after %q: %+v, %v, %v", r.Number, outcome, w, err, getErr)
				}
			}
			if r.Number == 1 {
				return errors.New("disk full")
			}
			done.Store(true)
			return holdWorker(ctx, r)
		})
		c.Node(0).Go(app.Run)
		c.Until(time.Minute, "the second run", done.Load)
		w, err := app.Workers().Get(t.Context(), "indexer")
		if expectErr(t, err, nil); w.Failing == nil || w.Failing.Count != 1 || w.Failing.Error.Message != "disk full" {
			t.Errorf("the worker's failure is %+v", w.Failing)
		}
		if jobs, err := app.Jobs(t.Context()); len(jobs) != 1 || jobs[0].Key != "workers/"+w.ID || jobs[0].Total != 80 {
			t.Errorf("got %+v, %v", jobs, err)
		}
	})
}
