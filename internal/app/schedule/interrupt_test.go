package schedule_test

import (
	"bytes"
	"context"
	"errors"
	"runtime/debug"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	. "github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/shared/work"
	"github.com/miwnode/miwnode/miwtest"
)

const interrupted = "lost interrupted by a drain or shutdown"

// lapsingNode has leases that are not valid for a while, but do not end.
type lapsingNode struct {
	*miwtest.Node
	from, until time.Duration // since midnight
}

// View hides the grant from Lease.Valid during the lapse. Nothing else notices it.
func (n lapsingNode) View() *fsm.View {
	now := time.Since(midnight)
	if n.from <= now && now < n.until && bytes.Contains(debug.Stack(), []byte("(*Lease).Valid")) {
		return fsm.NewMachine(fsm.MachineOptions{}).View()
	}
	return n.Node.View()
}

func TestLateRenewal_LosesTheRun(t *testing.T) {
	const ms = time.Millisecond
	for name, tc := range map[string]struct {
		from, until time.Duration
		result      error // of the first attempt, which lasts from 30 s to 32 s
		calls       int32
	}{
		"the guard stops the command": {0, 0, work.ErrInterrupted, 2},
		"the function returns nil":    {31900 * ms, 32200 * ms, nil, 2},
		"the function fails":          {31900 * ms, 32200 * ms, errors.New("lease is not valid"), 2},
		"between claim and start":     {29900 * ms, 30200 * ms, nil, 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
				var calls atomic.Int32
				def := Definition{Name: "r", Expression: "@every 30s", RetryLost: 1, Func: func(_ context.Context, r Run) error {
					if calls.Add(1); r.Attempt > 1 {
						return nil
					}
					time.Sleep(2 * time.Second)
					return tc.result
				}}
				c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
					scheduler := New(lapsingNode{n, tc.from, tc.until}, Config{})
					return errors.Join(scheduler.Set([]Definition{def}), scheduler.Run(ctx))
				})
				(&service{Cluster: c, t: t}).expect(40*time.Second, "r", "30 lost", "30 succeeded")
				if got := calls.Load(); got != tc.calls {
					t.Errorf("%d calls, want %d", got, tc.calls)
				}
			})
		})
	}
}

// guardSignals stands in for the guard of a node.
type guardSignals struct {
	*miwtest.Node
	*atomic.Uint64
}

func (g guardSignals) Terminations() (uint64, bool) { return g.Load(), true }

func TestSignalToAllProcesses_LosesTheRun(t *testing.T) {
	const ms = time.Millisecond
	for name, tc := range map[string]struct {
		signalAt, timeout time.Duration // from the start of the first attempt, which lasts 2 s
		result            error
		retries           int
		want              []string
	}{
		"the guard gets it first":   {signalAt: 100 * ms, want: []string{"30 " + interrupted, "30 succeeded"}},
		"the command gets it first": {signalAt: 2100 * ms, want: []string{"30 " + interrupted, "30 succeeded"}},
		"the command dies of it":    {signalAt: 2000 * ms, result: errors.New("terminated"), want: []string{"30 " + interrupted, "30 succeeded"}},
		"it comes later":            {signalAt: 2300 * ms, timeout: 2100 * ms, retries: 1, want: []string{"30 succeeded"}},
		"the run has timed out":     {signalAt: 100 * ms, timeout: 1900 * ms, retries: 1, want: []string{"30 failed timed out after 1.9s: context deadline exceeded"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
				var signals atomic.Uint64
				def := Definition{Name: "r", Expression: "@every 30s", RetryLost: tc.retries, Timeout: tc.timeout, RunsCommand: true}
				def.Func = func(_ context.Context, r Run) error {
					if r.Attempt > 1 {
						return nil
					}
					time.AfterFunc(tc.signalAt, func() { signals.Add(1) })
					time.Sleep(2 * time.Second)
					return tc.result
				}
				c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
					scheduler := New(guardSignals{n, &signals}, Config{})
					return errors.Join(scheduler.Set([]Definition{def}), scheduler.Run(ctx))
				})
				(&service{Cluster: c, t: t}).expect(40*time.Second, "r", tc.want...)
			})
		})
	}
}
