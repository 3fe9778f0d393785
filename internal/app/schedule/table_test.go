package schedule_test

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	. "github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/miwtest"
)

// slowJoins delays each declaration by a second.
type slowJoins struct{ *miwtest.Node }

func (n slowJoins) Submit(ctx context.Context, op fsm.Op) (*fsm.Result, error) {
	if _, ok := op.(*fsm.JoinGroup); ok {
		time.Sleep(time.Second)
	}
	return n.Node.Submit(ctx, op)
}

type warningCounter struct{ atomic.Int32 }

func (w *warningCounter) Write(p []byte) (int, error) {
	w.Add(1)
	return len(p), nil
}

// The cluster never hears of the removal, because an earlier declaration is still on its way.
func TestEntryIsRemovedAndRestoredWhileItMoves(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var warnings warningCounter
		log := slog.New(slog.NewTextHandler(&warnings, &slog.HandlerOptions{Level: slog.LevelWarn}))
		var table *Table
		set := func(keys ...string) {
			entries := map[string]string{}
			for _, key := range keys {
				entries[key] = "@every 20s"
			}
			if err := table.Set(entries); err != nil {
				t.Fatal(err)
			}
			time.Sleep(100 * time.Millisecond)
		}
		for i, keys := range [][]string{{"a"}, {"a", "b"}} {
			s := New(slowJoins{c.Node(i)}, Config{Logger: log})
			table, _ = s.NewTable(Definition{Name: "t", Func: taking(0)})
			set(keys...)
			c.Node(i).Go(s.Run)
			time.Sleep(5 * time.Second)
		}
		set("a", "b", "c")
		set("b", "c")
		res, err := c.Node(0).Submit(t.Context(), &fsm.SetPin{Group: fsm.SchedulesGroup, Workload: "t/a", InstanceId: c.Node(1).InstanceID()})
		if err != nil || fsm.ResultErr(res) != nil {
			t.Fatal(err, res)
		}
		c.Until(700*time.Millisecond, "the move to begin", func() bool {
			l, _ := c.Node(1).View().Lease("schedules/t/a")
			return l.Note.To != ""
		})
		set("a", "b", "c")
		sleepUntil(305 * time.Second)
		if st, _ := Describe(c.Node(0).View(), "t/a"); st.Job.Schedule.Succeeded != 15 || warnings.Load() != 0 {
			t.Errorf("got %d runs and %d warnings, want 15 and 0", st.Job.Schedule.Succeeded, warnings.Load())
		}
	})
}
