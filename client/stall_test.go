package client

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/wire"
)

// The tests of this file sleep in a bubble.

func (c *cluster) workload() wire.GroupWorkload {
	var g wire.Group
	c.call("GET", "/v1/groups/g", "", &g)
	return g.Workloads[0]
}

func blockUntil(done <-chan struct{}) { <-done }

func wantStall(t *testing.T, text string) {
	t.Helper()
	if !strings.HasPrefix(text, "stalled: no heartbeat for 2s") || !strings.Contains(text, "client.blockUntil") {
		t.Errorf("got %q, want the reason and the stack", text)
	}
}

func TestJoin_StalledRunMoves(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		must(t, c.client(Config{}).PutGroup(t.Context(), Group{Name: "g", Workloads: []Workload{{Key: "0"}}}))
		m := Member{Group: "g", StallTimeout: 2 * time.Second}
		hung, moved := make(chan time.Time, 1), make(chan time.Time, 1)
		var stopped atomic.Bool
		join(c.client(Config{DrainTimeout: time.Minute}), m, func(ctx context.Context, _ string, l *Lease) error {
			for range 5 {
				time.Sleep(1900 * time.Millisecond)
				l.Heartbeat()
			}
			hung <- time.Now()
			blockUntil(ctx.Done())
			time.Sleep(900 * time.Millisecond)
			stopped.Store(true)
			return nil
		})
		time.Sleep(2900 * time.Millisecond)
		join(c.client(Config{}), m, func(ctx context.Context, _ string, _ *Lease) error {
			moved <- time.Now()
			<-ctx.Done()
			return nil
		})
		if took := (<-moved).Sub(<-hung); took < 2900*time.Millisecond || took > 4*time.Second || !stopped.Load() {
			t.Errorf("moved after %v; the stalled run had stopped: %v", took, stopped.Load())
		}
		wantStall(t, c.workload().Failure.Error)
	})
}

func TestJoin_StuckRunKeepsItsLease(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		s, p := newShards(c, 1), c.client(Config{})
		p.inject(when(first(1, "/stuck"), respond(404, `{"error":{"code":"not_found"}}`))) // from a proxy
		deadlock, resolve := context.WithCancel(t.Context())
		defer resolve()
		started := make(chan *Lease, 100)
		leave := join(p, Member{Group: "g", StallTimeout: 2 * time.Second}, func(_ context.Context, _ string, l *Lease) error {
			started <- l
			blockUntil(deadlock.Done())
			return nil
		})
		l := <-started
		s.join(c.client(Config{Name: "b"}), 0)
		time.Sleep(40 * time.Second)
		wantErr(t, context.Cause(l.Context()), ErrStalled)
		equal(t, "token", c.token("g/0"), l.Token())
		stuck := c.workload().Stuck
		if stuck == nil {
			t.Fatal("the workload is not listed as stuck")
		}
		wantStall(t, stuck.Detail)
		resolve()
		leave()
		s.await(map[string]int{"b": 1})
	})
}

func TestJoin_PauseBetweenRunsIsNoStall(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		newShards(c, 1)
		var calls atomic.Int64
		join(c.client(Config{}), Member{Group: "g", StallTimeout: time.Second}, func(context.Context, string, *Lease) error {
			calls.Add(1)
			return nil
		})
		c.Until(time.Minute, "five runs", func() bool { return calls.Load() >= 5 })
		equal(t, "failure", c.workload().Failure, nil)
	})
}

func TestAcquire_Stalls(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		l := c.client(Config{}).take("k", WithStallTimeout(2*time.Second))
		next := c.client(Config{}).takeLater("k")
		blockUntil(l.Context().Done())
		wantErr(t, context.Cause(l.Context()), ErrStalled)
		time.Sleep(30 * time.Second)
		equal(t, "token", c.token("k"), l.Token())
		must(t, l.Release(t.Context()))
		<-next
		var failed struct{ Events []struct{ Detail string } }
		c.call("GET", "/v1/events/recent?consistency=linearizable&type=workload.failed", "", &failed)
		equal(t, "failures", len(failed.Events), 1)
		wantStall(t, failed.Events[0].Detail)
	})
}

func TestLease_SleepIsNoStall(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		l := c.client(Config{}).take("k", WithStallTimeout(2*time.Second))
		equal(t, "a long sleep", l.Sleep(t.Context(), 30*time.Second), true)
		blockUntil(l.Context().Done())
		wantErr(t, context.Cause(l.Context()), ErrStalled)
		equal(t, "a sleep after the stall", l.Sleep(t.Context(), 0), false)
		must(t, l.Release(t.Context()))
	})
}

func TestAcquire_SlowCleanupIsNoFailure(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		l := c.client(Config{}).take("k", WithStallTimeout(2*time.Second))
		l.cancel(context.Canceled)
		time.Sleep(4 * time.Second)
		must(t, l.Release(t.Context()))
		for event, want := range map[string]int{"workload.stuck": 1, "workload.failed": 0} {
			var got struct{ Events []struct{} }
			c.call("GET", "/v1/events/recent?consistency=linearizable&type="+event, "", &got)
			equal(t, event, len(got.Events), want)
		}
	})
}
