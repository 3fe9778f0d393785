// The tests of this file run in a bubble.

package apptest

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

// withAllWork runs every kind of work on three replicas, and passes their Apps to f.
func withAllWork(t *testing.T, f func(t *testing.T, c *miwtest.Cluster, apps *[3]*miwnode.App)) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var apps [3]*miwnode.App
		ready := make(chan struct{}, len(apps))
		deploy(c, func(node int, app *miwnode.App) {
			done := func(context.Context, miwnode.ScheduleRun) error { return nil }
			app.Once("migrate", func(context.Context, *miwnode.Lease) error { return nil })
			app.Singleton("mail/out", hold)
			app.Singleton("shadowed", hold)
			app.Group("shards", []string{"a", "both", "shadowed"}, holdKey)
			app.Group("queues", []string{"both"}, holdKey)
			app.Worker("reindex", holdWorker)
			app.Schedule("report", "@yearly", done)
			app.Schedule("schedules/report", "@yearly", done)
			if err := app.Schedules("nightly", working(0)).Set(map[string]string{"acme": "@yearly"}); err != nil {
				t.Error(err)
			}
			apps[node] = app
			ready <- struct{}{}
		})
		for range apps {
			<-ready
		}
		time.Sleep(20 * time.Second)
		f(t, c, &apps)
	})
}

func TestPause_EveryKindOfName(t *testing.T) {
	testenv.SkipSlow(t)
	withAllWork(t, func(t *testing.T, c *miwtest.Cluster, apps *[3]*miwnode.App) {
		ctx := t.Context()
		w, err := apps[0].Workers().Get(ctx, "reindex")
		if err != nil {
			t.Fatal(err)
		}
		worker := fsm.WorkerKey(w.ID)
		for name, key := range map[string]string{
			"shards/a": "shards/a", "a": "shards/a", "queues/both": "queues/both", "shadowed": "shards/shadowed", "mail/out": "mail/out",
			"report": "schedules/report", "schedules/report": "schedules/report", "nightly/acme": "schedules/nightly/acme",
			"reindex": worker, "workers/reindex": worker, w.ID: worker, w.ID[:8]: worker, worker: worker,
		} {
			before := c.Node(0).View().Revision()
			if err := errors.Join(apps[0].Pause(ctx, name, "runaway"), apps[0].Pause(ctx, name, "runaway")); err != nil {
				t.Fatal(err)
			}
			time.Sleep(5 * time.Second)
			var paused []string
			for e := range c.Node(0).View().RetainedEvents(fsm.AfterRevision(before)) {
				if e.Type == fsm.EventWorkloadPaused {
					paused = append(paused, e.Key, e.Note.By, e.Note.Reason)
				}
			}
			if want := []string{key, c.Node(0).ID(), "runaway"}; !slices.Equal(paused, want) || c.Owner(key) >= 0 {
				t.Errorf("pausing %s has paused %q, want %q; the owner is node %d", name, paused, want, c.Owner(key))
			}
			if err := errors.Join(apps[1].Resume(ctx, name), apps[2].Resume(ctx, name)); err != nil {
				t.Fatal(err)
			}
			c.WaitOwned(key)
		}
	})
}

func TestTrigger_EveryKindOfName(t *testing.T) {
	withAllWork(t, func(t *testing.T, c *miwtest.Cluster, apps *[3]*miwnode.App) {
		for name, want := range map[string]string{
			"report": "report", "schedules/report": "schedules/report", "nightly/acme": "nightly/acme", "schedules/nightly/acme": "nightly/acme",
		} {
			before, _ := schedule.Describe(c.Node(0).View(), want)
			if err := apps[1].Trigger(t.Context(), name); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
			s, _ := schedule.Describe(c.Node(0).View(), want)
			if s.Job.Total != before.Job.Total+1 || !s.Last.Scheduled.Manual || s.Last.Detail != "triggered by "+c.Node(1).ID() {
				t.Errorf("after a trigger of %s, the last run of %s is %+v", name, want, s.Last)
			}
		}
	})
}

func TestOperations_Refused(t *testing.T) {
	withAllWork(t, func(t *testing.T, c *miwtest.Cluster, apps *[3]*miwnode.App) {
		ctx, app := t.Context(), apps[0]
		if err := errors.Join(app.Workers().Stop(ctx, "reindex"), app.Pause(ctx, "report", "")); err != nil {
			t.Fatal(err)
		}
		for _, tc := range []struct {
			err, want error
			text      string
		}{
			{app.Pause(ctx, "nothing", ""), miwnode.ErrNotFound, `pause "nothing": `},
			{app.Pause(ctx, "", ""), miwnode.ErrNotFound, "no workload or worker"},
			{app.Resume(ctx, "shards/z"), miwnode.ErrNotFound, `resume "shards/z": `},
			{app.Pause(ctx, "both", ""), miwnode.ErrInvalidArgument, "use one of queues/both, shards/both"},
			{app.Pause(ctx, "a", strings.Repeat("x", 5000)), miwnode.ErrInvalidArgument, "reason"},
			{app.Pause(ctx, "migrate", ""), miwnode.ErrWrongState, "not a singleton"},
			{app.Pause(ctx, "reindex", ""), miwnode.ErrWrongState, "worker reindex is stopped"},
			{app.Trigger(ctx, "shards/a"), miwnode.ErrNotFound, `trigger "shards/a": `},
			{app.Trigger(ctx, "report"), miwnode.ErrWrongState, "resume it first"},
		} {
			if !errors.Is(tc.err, tc.want) || !strings.Contains(tc.err.Error(), tc.text) {
				t.Errorf("got %v, want %v with %q", tc.err, tc.want, tc.text)
			}
		}
		if err := app.Resume(ctx, "reindex"); err != nil {
			t.Errorf("a stopped worker cannot be resumed: %v", err)
		}

		c.Isolate(0)
		brief, cancel := context.WithTimeout(ctx, 20*time.Second)
		defer cancel()
		if err := app.Pause(brief, "a", ""); !errors.Is(err, miwnode.ErrNoQuorum) {
			t.Errorf("without a quorum: %v", err)
		}
		c.Stop(1)
		if err := apps[1].Trigger(ctx, "nightly/acme"); !errors.Is(err, miwnode.ErrClosing) {
			t.Errorf("after Run: %v", err)
		}
	})
}
