package schedule_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	. "github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
)

// runAlone runs a schedule on a single node with a kill timeout of 2 s, until stop is called.
func runAlone(t *testing.T, cfg Config, d Definition) (n *node.Node, stop func()) {
	n = nodetest.New(t, nodetest.Config{Nodes: 1, Timing: node.Timing{KillTimeout: 2 * time.Second}}).Node(0)
	s := New(n, cfg)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- errors.Join(s.Set([]Definition{d}), s.Run(ctx)) }()
	return n, func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
}

func hangUntilSecond25(context.Context, Run) error {
	sleepUntil(25 * time.Second)
	return nil
}

func TestTimeout_Ignored(t *testing.T) {
	for exit, wantCode := range map[bool]int32{false: 0, true: coord.ExitCode} {
		t.Run(fmt.Sprint("exit=", exit), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var code atomic.Int32
				n, stop := runAlone(t, Config{Stuck: coord.StuckConfig{Exit: func(c int) { code.Store(int32(c)) }}},
					Definition{Name: "r", Expression: "@every 10s", Timeout: time.Second, RetryLost: 1, ExitWhenStuck: exit, Func: hangUntilSecond25})
				defer stop()
				at := func(d time.Duration) Status {
					sleepUntil(d)
					st, _ := Describe(n.View(), "r")
					return st
				}
				if st := at(13500 * time.Millisecond); st.Stuck || code.Load() != 0 || st.Last.Outcome != fsm.OutcomeFailed {
					t.Errorf("at the kill timeout: %+v, last run %+v, exit code %d", st, st.Last, code.Load())
				}
				if st := at(14500 * time.Millisecond); !st.Stuck || code.Load() != wantCode {
					t.Fatalf("after the kill timeout: %+v, exit code %d", st, code.Load())
				}
				if l, _ := n.View().Lease("schedules/r"); !strings.Contains(l.Stuck.Detail, "hangUntilSecond25") {
					t.Errorf("the stack is %s", l.Stuck.Detail)
				}
				if st := at(24 * time.Second); st.Job.Total != 1 {
					t.Error("a run started beside the stuck one")
				}
				if st := at(35 * time.Second); st.Stuck || st.Job.Total != 3 || st.Job.Schedule.Succeeded != 2 || st.Job.Schedule.Failed != 1 {
					t.Errorf("after it returned: %+v, %v", st, st.Job.Schedule)
				}
			})
		})
	}
}

func TestMisbehavingFunction(t *testing.T) {
	withService(t, []Definition{
		{Name: "nil", Expression: "@every 10s", Func: func(context.Context, Run) error { return (*os.PathError)(nil) }},
		{Name: "goexit", Expression: "@every 10s", Func: func(context.Context, Run) error { runtime.Goexit(); return nil }},
	}, func(t *testing.T, s *service) {
		sleepUntil(25 * time.Second)
		for name, want := range map[string]string{"nil": "nil *fs.PathError", "goexit": "runtime.Goexit"} {
			if st := s.status(name); st.Job.Schedule.Failed != 2 || !strings.Contains(st.Last.Detail, want) || len(s.Runs("schedules/"+name)) != 1 {
				t.Errorf("%s: %v, last run %+v", name, st.Job.Schedule, st.Last)
			}
		}
	})
}

func TestHealthyScheduleLogsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		_, stop := runAlone(t, Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}, Definition{Name: "r", Expression: "@every 1s", Func: taking(0)})
		sleepUntil(time.Minute)
		stop()
		if text := log.String(); strings.Count(text, "\n") != 1 || !strings.Contains(text, "scheduled run started") {
			t.Errorf("the log is:\n%s", text)
		}
	})
}
