// The tests of this file run in a bubble.

package coord_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
)

// Ensures that each holder has a slot with its own token and checkpoint, up to the limit.
func TestLimit_Slots(t *testing.T) {
	onBoth(t, func(t *testing.T, a, b, c coord.Cluster) {
		ctx := t.Context()
		for _, n := range []int{-1, 0, 1001} {
			_, err := coord.Acquire(ctx, a, "k", coord.Limit(n))
			wantErr(t, err, fsm.ErrInvalidArgument)
		}
		equal(t, mustAcquire(t, a, "ordinary#3").Slot(), 0, "slot without a limit")

		first, second := mustAcquire(t, a, "k", coord.Limit(2)), mustAcquire(t, a, "k", coord.Limit(2))
		equal(t, fmt.Sprintln(first.Key(), first.Slot(), second.Key(), second.Slot()), "k#0 0 k#1 1\n", "keys and slots")
		equal(t, first.Valid() && second.Valid() && first.Token() < second.Token(), true, "both valid, with their own tokens")
		for _, n := range []int{1, 2, 3} {
			_, err := coord.Acquire(ctx, b, "k", coord.Limit(n), coord.Try())
			wantErr(t, err, fsm.ErrLeaseHeld)
		}
		wantErr(t, second.Checkpoint(ctx, []byte("second")), nil)
		wantErr(t, first.Checkpoint(ctx, []byte("first")), nil)

		mustSubmit(t, c, &fsm.Revoke{Key: second.Key(), Token: second.Token()})
		<-second.Context().Done()
		wantErr(t, second.Release(ctx), nil)
		wantErr(t, first.Context().Err(), nil)
		wantCheckpoint(t, mustAcquire(t, b, "k", coord.Limit(2)), "second")
	})
}

// Ensures that waiters on all instances are admitted in the order in which they asked.
func TestLimit_FirstComeFirstServed(t *testing.T) {
	onBoth(t, func(t *testing.T, a, b, c coord.Cluster) {
		var tr trace
		var o observer
		var all sync.WaitGroup
		for i := range 10 {
			all.Go(func() {
				l, err := coord.Acquire(t.Context(), []coord.Cluster{a, b, c}[i%3], "k", coord.Limit(2))
				if err != nil {
					t.Error(err)
					return
				}
				leave := o.enter(fmt.Sprint(i), l)
				tr.add("%d:%d", i, l.Slot())
				time.Sleep(2 * time.Second)
				leave()
				wantErr(t, l.Release(t.Context()), nil)
			})
			time.Sleep(200 * time.Millisecond)
			if i == 8 {
				equal(t, a.View().WaiterCount("k"), 7, "waiters")
			}
		}
		all.Wait()
		o.check(t)
		equalLines(t, tr.all(), "0:0", "1:1", "2:0", "3:1", "4:0", "5:1", "6:0", "7:1", "8:0", "9:1")
	})
}

// Ensures that an abandoned wait leaves no slot held, even if its cancellation is lost.
func TestLimit_AbandonedWait(t *testing.T) {
	onBoth(t, func(t *testing.T, a, b, c coord.Cluster) {
		ctx := t.Context()
		mustAcquire(t, a, "k", coord.Limit(2))
		second := mustAcquire(t, a, "k", coord.Limit(2))
		losesCancels := &interceptor{c, func(ctx context.Context, op fsm.Op) (*fsm.Result, error) {
			if _, ok := op.(*fsm.CancelWait); ok {
				return nil, fsm.ErrNoQuorum
			}
			return c.Submit(ctx, op)
		}}
		for _, waiter := range []coord.Cluster{b, losesCancels} {
			_, err := coord.Acquire(ctx, waiter, "k", coord.Limit(2), coord.WaitAtMost(time.Second))
			wantErr(t, err, fsm.ErrWaitTimeout)
		}
		time.Sleep(200 * time.Millisecond)
		equal(t, a.View().WaiterCount("k"), 1, "waiters")

		wantErr(t, second.Release(ctx), nil)
		equal(t, len(slices.Collect(a.View().LeasesOf("k"))), 2, "slots, with the unclaimed one")
		time.Sleep(2 * time.Second)
		equal(t, mustAcquire(t, b, "k", coord.Limit(2), coord.Try()).Slot(), 1, "slot")
	})
}

// Ensures that a slot is transferred past earlier waiters.
func TestLimit_Transfer(t *testing.T) {
	onBoth(t, func(t *testing.T, a, b, c coord.Cluster) {
		ctx := t.Context()
		first, second := mustAcquire(t, a, "k", coord.Limit(2)), mustAcquire(t, a, "k", coord.Limit(2))
		wantErr(t, second.Transfer(ctx, c.InstanceID()), fsm.ErrWrongState)
		var tr trace
		var all sync.WaitGroup
		for i, waiter := range []coord.Cluster{b, c} {
			all.Go(func() {
				l, err := coord.Acquire(ctx, waiter, "k", coord.Limit(2))
				if err != nil {
					t.Error(err)
					return
				}
				t.Cleanup(func() { _ = l.Release(ctx) })
				tr.add("%c %s", "bc"[i], l.Key())
			})
			time.Sleep(200 * time.Millisecond)
		}
		wantErr(t, second.Transfer(ctx, c.InstanceID()), nil)
		<-second.Context().Done()
		wantErr(t, context.Cause(second.Context()), coord.ErrMoved)
		wantErr(t, second.Release(ctx), nil)
		time.Sleep(200 * time.Millisecond)
		wantErr(t, first.Release(ctx), nil)
		all.Wait()
		equalLines(t, tr.all(), "c k#1", "b k#0")
	})
}
