package schedule_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	. "github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/sweep"
)

// A minority of wrong clocks changes nothing: neither the runs, nor pauses, triggers or the owner.
func TestWrongClock(t *testing.T) {
	var cases sweep.Cases
	defer cases.Finish()
	for _, tc := range []wrongClock{
		{nodes: 3, wrong: 1, leader: 0, owner: 1},
		{nodes: 3, wrong: 1, leader: 1, owner: 0},
		{nodes: 3, wrong: 1, leader: 0, owner: 0},
		{nodes: 3, wrong: 1, leader: 1, owner: 2},
		{nodes: 5, wrong: 2, leader: 0, owner: 1},
	} {
		for _, tc.by = range []time.Duration{-2 * time.Hour, 2 * time.Hour} {
			for _, tc.steps = range []bool{false, true} {
				tc := tc // the inner loops assign to it
				cases.Add([]any{tc.nodes, tc.wrong, tc.leader, tc.owner, tc.by, tc.steps}, func() { t.Run(fmt.Sprintf("%+v", tc), tc.run) })
			}
		}
	}
}

type wrongClock struct {
	nodes, leader, owner int
	wrong                int // the nodes below this have a wrong clock
	by                   time.Duration
	steps                bool // or they are wrong from the start
}

func (tc wrongClock) run(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: tc.nodes, Voters: tc.nodes, Idle: true})
		step := func(d time.Duration) {
			for i := range tc.wrong {
				c.Clock(i).StepWall(d)
			}
		}
		submit := func(at time.Duration, op fsm.Op) {
			sleepUntil(at)
			if res, err := c.Node(0).Submit(t.Context(), op); err != nil || fsm.ResultErr(res) != nil {
				t.Fatal(err, res)
			}
		}
		if !tc.steps {
			step(tc.by)
		}
		for i := range tc.nodes {
			c.Start(i)
		}
		var got []int
		tokens := map[uint64]bool{}
		s := New(c.Node(tc.owner), Config{})
		err := s.Set([]Definition{{Name: "r", Expression: "6-59/2 * * * * *", Func: func(_ context.Context, r Run) error {
			if late := time.Since(r.Due); late < -10*time.Millisecond || late > 200*time.Millisecond {
				t.Errorf("the run due at %v is %v late", r.Due, late)
			}
			got, tokens[r.Lease.Token()] = append(got, r.Due.Second()), true
			return nil
		}}})
		if err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { err = s.Run(ctx) })
		c.WaitReady()
		if leader := c.WaitLeader(); leader != tc.leader {
			if err := c.Node(leader).StepDown(ctx, c.Node(tc.leader).ID()); err != nil {
				t.Fatal(err)
			}
		}
		if sleepUntil(7999 * time.Millisecond); tc.steps {
			step(tc.by)
		}
		submit(9500*time.Millisecond, &fsm.TriggerSchedule{Name: "r"})
		submit(11*time.Second, &fsm.SetPause{Group: fsm.SchedulesGroup, Workload: "r", Paused: true})
		submit(13*time.Second, &fsm.SetPause{Group: fsm.SchedulesGroup, Workload: "r"})
		sleepUntil(15 * time.Second)
		step(-tc.by)
		sleepUntil(19 * time.Second)
		stop()
		running.Wait()
		st, _ := Describe(c.Node(tc.owner).View(), "r")
		if want := []int{6, 8, 9, 10, 14, 16, 18}; err != nil || !slices.Equal(got, want) || len(tokens) != 2 || st.Job.Schedule.Skipped != 1 {
			t.Errorf("ran %v under %d grants, want %v under 2; error %v, state %v", got, len(tokens), want, err, st.Job.Schedule)
		}
	})
}
