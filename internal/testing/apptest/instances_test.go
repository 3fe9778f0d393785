package apptest

// These tests run in a bubble.

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/miwtest"
)

func TestInstances_FollowsDrainsAndRestarts(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		apps, _ := echoApps(t, c)
		list := func(want int) []miwnode.Instance {
			t.Helper()
			live, err := apps[0].Instances(t.Context())
			if len(live) != want {
				t.Fatalf("got %+v, %v, want %d instances", live, err, want)
			}
			return live
		}
		expectErr(t, apps[1].Drain(t.Context()), nil)
		if w := serve(apps[2].InsecureAdminHandler(), "POST", "/v1/instances/"+c.Node(2).InstanceID()+"/cordon", "", "{}"); w.Code >= 300 {
			t.Fatal(w.Body)
		}
		live := list(3)
		for i := range 3 {
			if !slices.ContainsFunc(live, func(got miwnode.Instance) bool {
				return got == miwnode.Instance{InstanceID: c.Node(i).InstanceID(), NodeID: c.Node(i).ID(), JoinedAt: got.JoinedAt, Draining: i == 1, Cordoned: i == 2}
			}) {
				t.Errorf("node %d is missing or wrong in %+v", i, live)
			}
		}
		c.Stop(1)
		list(2)
		time.Sleep(time.Second)
		began := time.Now()
		c.Start(1)
		c.WaitReady()
		if last := list(3)[2]; last.InstanceID != c.Node(1).InstanceID() || last.Draining || last.JoinedAt.Before(began) || last.JoinedAt.After(time.Now()) {
			t.Errorf("the instance that started at %v is %+v", began, last)
		}
	})
}

func TestApp_ListsNeedRunAndAQuorum(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app := c.Node(0).App()
		expectAll := func(want error) {
			t.Helper()
			for _, list := range []func(context.Context) error{
				func(ctx context.Context) error { _, err := app.Workers().List(ctx); return err },
				func(ctx context.Context) error { _, err := app.Jobs(ctx); return err },
				func(ctx context.Context) error { _, err := app.Instances(ctx); return err },
			} {
				expectErr(t, list(timeLimit(t, 5*time.Second)), want)
			}
			if want != nil {
				expectErr(t, lastError(t, app.Workers().Events(timeLimit(t, 5*time.Second))), want)
			}
		}
		expectAll(context.DeadlineExceeded)
		time.AfterFunc(time.Second, func() { c.Node(0).Go(app.Run) })
		expectAll(nil)
		c.Isolate(0)
		expectAll(miwnode.ErrNoQuorum)
		c.Rejoin(0)
		c.Stop(0)
		expectAll(miwnode.ErrClosing)
	})
}
