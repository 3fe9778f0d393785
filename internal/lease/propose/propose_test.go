package propose_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/lease/propose"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/testing/fakecluster"
	"github.com/miwnode/miwnode/transport"
)

// Concurrent commands from all nodes are applied once each and share log entries. Each caller
// sees its own write in its replica.
func TestPropose_Concurrent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		c.Mu.Lock()
		c.Delay = time.Millisecond
		c.OnApply = func(*fakecluster.Node, []byte) error { time.Sleep(time.Millisecond); return nil } // a disk
		before := len(c.Log)
		c.Mu.Unlock()
		var wg sync.WaitGroup
		for i, n := range c.Nodes {
			id := n.OpenSession()
			for j := range 500 {
				wg.Go(func() {
					key := fmt.Sprintf("k/%d/%d", i, j)
					defer n.Service.Holder.Runs.Claim(key, "")()
					token := n.Must(&fsm.Acquire{Key: key, SessionId: id}).Token
					if l, ok := n.Machine.View().Lease(key); !ok || l.Token != token {
						t.Errorf("%s: own write of %s not in the local replica", n.ID, key)
					}
				})
			}
		}
		wg.Wait()
		if got := c.Nodes[0].Machine.View().LeaseCount(); got != 1500 {
			t.Errorf("%d leases, want 1500", got)
		}
		c.Mu.Lock()
		defer c.Mu.Unlock()
		if entries := len(c.Log) - before; entries > 60 {
			t.Errorf("1500 commands took %d entries of the log", entries)
		}
	})
}

// Proposals fail in turn before the commit, after it, by a lost response, by a timeout and
// before being sent. Each command is still applied exactly once, and its caller gets the
// result.
func TestPropose_LostLeadership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		id := n.OpenSession()
		var fault atomic.Int32 // next: 1 before, 2 after, 3 lost answer, 4 answer never comes, 5 not sent
		c.Mu.Lock()
		c.OnApply = func(*fakecluster.Node, []byte) error {
			if fault.CompareAndSwap(1, 0) {
				return fsm.Errorf(fsm.CodeUncertain, "leadership lost before the commit")
			}
			return nil
		}
		c.OnCommit = func(*fakecluster.Node, []byte) error {
			if fault.CompareAndSwap(2, 0) {
				return fsm.Errorf(fsm.CodeUncertain, "leadership lost after the commit")
			}
			return nil
		}
		c.After = func(_ *fakecluster.Node, m transport.Method) error {
			switch {
			case m != protocol.MethodPropose:
			case fault.CompareAndSwap(3, 0):
				return errors.New("connection reset")
			case fault.CompareAndSwap(4, 0):
				time.Sleep(3 * time.Second)
				return context.DeadlineExceeded
			}
			return nil
		}
		c.Before = func(_ *fakecluster.Node, m transport.Method) error {
			if m == protocol.MethodPropose && fault.CompareAndSwap(5, 0) {
				return protocol.NotSent(errors.New("connection refused"))
			}
			return nil
		}
		c.Mu.Unlock()
		for round := range 1000 {
			key := fmt.Sprintf("k%d", round)
			drop := n.Service.Holder.Runs.Claim(key, "")
			want := int32(round%5 + 1)
			fault.Store(want)
			r := n.Must(&fsm.Acquire{Key: key, SessionId: id})
			l, ok := n.Machine.View().Lease(key)
			if !ok || l.Token != r.Token {
				t.Fatalf("round %d: told token %d, the replica has %+v", round, r.Token, l)
			}
			if fault.Load() != 0 {
				t.Fatalf("round %d: the fault %d did not happen", round, want)
			}
			n.Must(&fsm.Release{Key: key, Token: r.Token, SessionId: id})
			drop()
		}
		var granted int
		for range c.Nodes[0].Machine.View().History(fsm.HistoryQuery{Limit: 5000}) {
			granted++
		}
		if granted != 1000 {
			t.Errorf("%d grants for 1000 acquires, want each applied once", granted)
		}
	})
}

// Propose distinguishes commands that were not applied, uncertain, and refused.
func TestPropose_Outcomes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		lead, n := c.Nodes[0], c.Nodes[1]
		id := n.OpenSession()
		acquire := func(key string) error {
			_, err := n.Proposer.Propose(fakecluster.TimeoutIn(t, time.Second), &fsm.Acquire{Key: key, SessionId: id})
			return err
		}
		// No leader: definitely not applied.
		c.Depose(lead)
		began := time.Now()
		err := acquire("never-sent")
		if !errors.Is(err, fsm.ErrNoQuorum) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("without a leader: %v, want ErrNoQuorum and the cause", err)
		}
		if d := time.Since(began); d != time.Second {
			t.Errorf("took %v, want the 1s it was given", d)
		}
		// The leader accepts it but cannot commit: uncertain.
		c.Elect(0)
		c.SetCut(true, lead, c.Nodes[2])
		c.SetCut(true, c.Nodes[2], lead)
		c.Mu.Lock()
		n.RaftTerm = lead.RaftTerm + 1 // n has voted for somebody else: no majority
		c.Mu.Unlock()
		err = acquire("unknown")
		if !errors.Is(err, fsm.ErrUncertain) {
			t.Errorf("sent and not answered: %v, want ErrUncertain", err)
		}
		var detail *fsm.Error
		if !errors.As(err, &detail) {
			t.Fatal("no *fsm.Error")
		}
		// Retried under its request ID once there is a leader: applied once.
		c.Heal(lead)
		c.Elect(2)
		request, ok := detail.Detail.(propose.RequestID)
		if !ok {
			t.Fatalf("detail %v, want a RequestID", detail.Detail)
		}
		defer n.Service.Holder.Runs.Claim("unknown", "")()
		op := &fsm.Acquire{Key: "unknown", SessionId: id}
		first, err := n.Proposer.Propose(fakecluster.TimeoutIn(t, 2*time.Second), op, propose.WithRequest(request))
		if err != nil {
			t.Fatal(err)
		}
		again, err := n.Proposer.Propose(fakecluster.TimeoutIn(t, 2*time.Second), op, propose.WithRequest(request))
		if !errors.Is(err, fsm.ErrUncertain) {
			t.Errorf("a request ID whose answer was given: %+v, %v; want ErrUncertain", again, err)
		}
		if l, ok := n.Machine.View().Lease("unknown"); !ok || l.Token != first.Token {
			t.Errorf("lease %+v, want token %d", l, first.Token)
		}
		// A command that is out of bounds is refused before it is sent.
		if _, err := n.Proposer.Propose(t.Context(), &fsm.Acquire{Key: "", SessionId: id}); !errors.Is(err, fsm.ErrInvalidArgument) {
			t.Errorf("empty key: %v, want ErrInvalidArgument", err)
		}
		// A refusal is a result.
		defer c.Nodes[2].Service.Holder.Runs.Claim("taken", "")()
		c.Nodes[2].Must(&fsm.Acquire{Key: "taken", SessionId: c.Nodes[2].OpenSession()})
		r, err := n.Proposer.Propose(t.Context(), &fsm.Acquire{Key: "taken", SessionId: id})
		if err != nil || fsm.Code(r.GetCode()) != fsm.CodeLeaseHeld {
			t.Errorf("a held lease: %v, %v; want the result lease_held and no error", r, err)
		}
	})
}

// A retry of an uncertain command that was applied returns the first result, even after many
// other commands.
func TestPropose_RetryOfAppliedCommand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		id := n.OpenSession()
		c.Mu.Lock()
		c.OnCommit = func(*fakecluster.Node, []byte) error {
			return fsm.Errorf(fsm.CodeUncertain, "leadership lost after the commit")
		}
		c.Mu.Unlock()
		defer n.Service.Holder.Runs.Claim("k", "")()
		op := &fsm.Acquire{Key: "k", SessionId: id}
		_, err := n.Proposer.Propose(fakecluster.TimeoutIn(t, time.Second), op)
		e, ok := errors.AsType[*fsm.Error](err)
		if !ok || e.Code != fsm.CodeUncertain {
			t.Fatalf("%v, want ErrUncertain", err)
		}
		c.Mu.Lock()
		c.OnCommit = nil
		c.Mu.Unlock()
		for i := range 100 {
			defer n.Service.Holder.Runs.Claim(fmt.Sprint(i), "")()
			n.Must(&fsm.Acquire{Key: fmt.Sprint(i), SessionId: id})
		}
		l, _ := n.Machine.View().Lease("k")
		r, err := n.Proposer.Propose(fakecluster.TimeoutIn(t, time.Second), op, propose.WithRequest(e.Detail.(propose.RequestID)))
		if err != nil || r.Token != l.Token {
			t.Errorf("%v, %v; want the first answer, token %d", r, err, l.Token)
		}
		// After its lifetime the ID is released, and the low-water mark advances.
		time.Sleep(2 * propose.RequestIDLifetime)
		n.Must(&fsm.Release{Key: "0", Token: fakecluster.MustLease(t, n, "0").Token, SessionId: id})
		if span, held := n.Proposer.RequestIDs(); span > 1 || held != 0 {
			t.Errorf("%d request IDs open, %d held; want none", span, held)
		}
	})
}

// The queue is bounded, refuses the excess, and drains.
func TestPropose_Overload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		id := n.OpenSession()
		c.Depose(c.Nodes[0])
		var full, done atomic.Int32
		var wg sync.WaitGroup
		const limit = 1000
		n.Proposer.SetLimit(limit)
		for i := range limit + 1000 {
			wg.Go(func() {
				_, err := n.Proposer.Propose(context.Background(), &fsm.Acquire{Key: fmt.Sprint(i), SessionId: id})
				switch {
				case err == nil:
					done.Add(1)
				case errors.Is(err, fsm.ErrOverloaded):
					full.Add(1)
				default:
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		if full.Load() < 1000 || full.Load() > 1100 {
			t.Errorf("%d refused, want 1000 and a few for the session's own", full.Load())
		}
		back := make(chan error, 1) // a release is still accepted
		go func() {
			_, err := n.Proposer.Propose(context.Background(), &fsm.Release{Key: "k", Token: 1, SessionId: id})
			back <- err
		}()
		c.Elect(2)
		wg.Wait()
		if err := <-back; err != nil {
			t.Errorf("release while the queue was full: %v", err)
		}
		if got := done.Load(); got != limit+1000-full.Load() {
			t.Errorf("%d done of %d", got, limit+1000-full.Load())
		}
	})
}

// A queued command is withdrawn when its caller cancels.
func TestPropose_Cancel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		id := n.OpenSession()
		c.Depose(c.Nodes[0])
		ctx, cancel := context.WithCancel(context.Background())
		got := make(chan error, 1)
		go func() {
			_, err := n.Proposer.Propose(ctx, &fsm.Acquire{Key: "k", SessionId: id})
			got <- err
		}()
		synctest.Wait()
		cancel()
		if err := <-got; !errors.Is(err, fsm.ErrNoQuorum) || !errors.Is(err, context.Canceled) {
			t.Errorf("%v, want ErrNoQuorum and context.Canceled", err)
		}
		c.Elect(0)
		time.Sleep(5 * time.Second)
		if _, ok := n.Machine.View().Lease("k"); ok {
			t.Error("a command that its caller took back was applied")
		}
	})
}

// A node that stops fails all waiting commands.
func TestPropose_Stop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		id := n.OpenSession()
		c.Isolate(c.Nodes[0])
		got := make(chan error, 1)
		go func() {
			_, err := n.Proposer.Propose(context.Background(), &fsm.Acquire{Key: "sent", SessionId: id})
			got <- err
		}()
		synctest.Wait()
		n.Stop()
		if err := <-got; !errors.Is(err, fsm.ErrUncertain) {
			t.Errorf("sent: %v, want ErrUncertain", err)
		}
		if _, err := n.Proposer.Propose(context.Background(), &fsm.Acquire{Key: "k", SessionId: id}); !errors.Is(err, fsm.ErrClosing) {
			t.Errorf("after the stop: %v, want ErrClosing", err)
		}
	})
}

// The leader accepts a proposal only from the node and boot that the handshake established.
func TestPropose_RejectsForgedSender(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		leader, victim := c.Nodes[0], c.Nodes[1]
		q := victim.Proposer.FirstRequest(t, &fsm.OpenSession{SessionId: "forged", TtlMs: 6000})
		for _, peer := range []protocol.Sender{{NodeID: "n2", Boot: 1}, {NodeID: "n1", Boot: 2}} {
			if _, err := leader.Proposer.Handle(t.Context(), peer, q); !errors.Is(err, fsm.ErrPermissionDenied) {
				t.Errorf("boot %d of %s in the name of n1: %v, want ErrPermissionDenied", peer.Boot, peer.NodeID, err)
			}
		}
		if _, ok := leader.Machine.View().Session("forged"); ok {
			t.Error("a forged proposal was applied")
		}
		if _, err := leader.Proposer.Handle(t.Context(), protocol.Sender{NodeID: "n1", Boot: 1}, q); err != nil {
			t.Errorf("in its own name: %v", err)
		}
	})
}
