package lease_test

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/testing/fakecluster"
	"github.com/miwnode/miwnode/transport"
)

// A renewed session stays open on every node, even if the clocks differ by hours.
func TestSession_StaysOpenWhileRenewed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		var ids []string
		for _, n := range c.Nodes {
			ids = append(ids, n.OpenSession())
		}
		time.Sleep(time.Hour)
		synctest.Wait()
		for i, n := range c.Nodes {
			if got := n.OpenSession(); got != ids[i] {
				t.Errorf("node %d has session %s, want the first, %s", i, got, ids[i])
			}
			if left := n.Session(ids[i]).Remaining(); left < 2*time.Second || left > 4*time.Second {
				t.Errorf("node %d is trusted for %v, want 2s to 4s (T 6s - M 1s - S 1s, renewed every second)", i, left)
			}
		}
		if got := c.Nodes[2].Machine.View().Revision(); got > 12 {
			t.Errorf("the log has %d entries after an hour of renewals, want only those that opened sessions", got)
		}
	})
}

// A partitioned holder is signalled to stop T-M-S after its last confirmed keep-alive and
// forced to stop at T-M. Its lease is granted elsewhere at T or later.
func TestSession_CutOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		a, b := c.Nodes[1], c.Nodes[2]
		sa, sb := a.OpenSession(), b.OpenSession()
		defer a.Service.Holder.Runs.Claim("k", "h")()
		defer b.Service.Holder.Runs.Claim("k", "h")()
		first := a.Must(&fsm.Acquire{Key: "k", SessionId: sa, Holder: "h"}).Token
		b.Must(&fsm.Acquire{Key: "k", SessionId: sb, Holder: "h", Wait: true})
		time.Sleep(10*time.Second + 500*time.Millisecond) // renewals at whole seconds
		c.Isolate(a)
		cut := time.Now()
		<-a.Session(sa).Ending().Done()
		if got := time.Since(cut); got < 3*time.Second || got > 4*time.Second {
			t.Errorf("told to stop %v after the cut, want 3s to 4s", got)
		}
		<-a.Session(sa).Ended()
		over := time.Now()
		if got := over.Sub(cut); got < 4*time.Second || got > 5*time.Second {
			t.Errorf("made to stop %v after the cut, want 4s to 5s", got)
		}
		if _, ok := fakecluster.Eventually(time.Minute, func() bool { l, ok := b.Machine.View().Lease("k"); return ok && l.SessionID == sb }); !ok {
			t.Fatal("the lease never passed on")
		}
		if l := fakecluster.MustLease(t, b, "k"); l.Token <= first {
			t.Errorf("token %d after %d, want a larger one", l.Token, first)
		}
		if gap := time.Since(over); gap < 900*time.Millisecond || gap > 1500*time.Millisecond {
			t.Errorf("granted elsewhere %v after the end of trust, want about M = 1s", gap)
		}
		c.Heal(a)
		if again := a.OpenSession(); again == sa {
			t.Error("the old session came back")
		}
	})
}

// An election costs no lease: keep-alives find the next leader at once.
func TestSession_ElectionCostsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		id := n.OpenSession()
		lead := 0
		for range 30 {
			time.Sleep(700 * time.Millisecond)
			c.Depose(c.Nodes[lead])
			time.Sleep(2 * time.Second) // E
			lead = 2 - lead
			c.Elect(lead)
		}
		if syncutil.IsClosed(n.Session(id).Ending().Done()) || n.OpenSession() != id {
			t.Error("elections of 2s each lost a session of 6s")
		}
	})
}

// A session stays valid while two of three keep-alives or their responses are lost.
func TestSession_LostReplies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		id := n.OpenSession()
		var nth atomic.Int32
		lose := func(which int32) func(*fakecluster.Node, transport.Method) error {
			return func(_ *fakecluster.Node, m transport.Method) error {
				if m == protocol.MethodKeepAlive && nth.Load()%3 == which {
					nth.Add(1)
					return errors.New("connection reset")
				}
				if m == protocol.MethodKeepAlive && which == 1 {
					nth.Add(1)
				}
				return nil
			}
		}
		c.Mu.Lock()
		c.Before, c.After = lose(0), lose(1) // in turn: request lost, response lost, neither
		c.Mu.Unlock()
		for range 300 {
			time.Sleep(time.Second)
			if left := n.Session(id).Remaining(); left < time.Second {
				t.Fatalf("trusted for %v only, with two of three keep-alives lost", left)
			}
		}
	})
}

// A response that overtakes the log does not extend a revoked lease: it counts only once the
// local replica covers it. A lagging replica is harmless while nothing changes.
func TestSession_RevokeOvertaking(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		id := n.OpenSession()
		defer n.Service.Holder.Runs.Claim("k", "h")()
		token := n.Must(&fsm.Acquire{Key: "k", SessionId: id, Holder: "h"}).Token
		if _, err := n.Begin(t.Context(), "k", token); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		n.SetLag(true)
		time.Sleep(time.Minute) // nothing of this session changes
		if left := n.Session(id).Remaining(); left < 2*time.Second {
			t.Fatalf("trusted for %v, want the full trust: a lagging replica costs nothing while nothing changed", left)
		}
		revoked := time.Now()
		c.Nodes[0].Must(&fsm.Revoke{Key: "k", Token: token})
		took, ok := fakecluster.Eventually(time.Minute, func() bool { return syncutil.IsClosed(n.Session(id).Ending().Done()) })
		if !ok || took > 4010*time.Millisecond {
			t.Errorf("told to stop %v after the revoke, want within T-M-S = 4s", took)
		}
		if took, ok := fakecluster.Eventually(time.Minute, func() bool { return syncutil.IsClosed(n.Session(id).Ended()) }); !ok || time.Since(revoked) > 5010*time.Millisecond {
			t.Errorf("made to stop %v later, %v after the revoke; want within T-M = 5s", took, time.Since(revoked))
		}
		if l, ok := c.Nodes[0].Machine.View().Lease("k"); !ok || l.State != fsm.Revoked {
			t.Errorf("the lease was freed before its holder had to be out: %+v", l)
		}
		took, ok = fakecluster.Eventually(time.Minute, func() bool { _, held := c.Nodes[0].Machine.View().Lease("k"); return !held })
		if total := time.Since(revoked); !ok || total < 6*time.Second || total > 6500*time.Millisecond {
			t.Errorf("freed %v after the revoke, want T = 6s", total)
		}
		_ = took
	})
}

// When the replica catches up, the responses that waited for it count.
func TestSession_LaggingReplicaCatchesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		id := n.OpenSession()
		defer n.Service.Holder.Runs.Claim("k", "")()
		token := n.Must(&fsm.Acquire{Key: "k", SessionId: id}).Token
		for range 20 {
			n.SetLag(true)
			c.Nodes[0].Must(&fsm.Release{Key: "k", Token: token, SessionId: id})
			token = c.Nodes[0].Must(&fsm.Acquire{Key: "k", SessionId: id}).Token
			time.Sleep(2 * time.Second)
			n.SetLag(false)
			time.Sleep(500 * time.Millisecond)
		}
		if syncutil.IsClosed(n.Session(id).Ending().Done()) {
			t.Error("lost though the replica never lagged for longer than 2s")
		}
	})
}

// With clock rates 5% apart, in either direction, the holder stops before the lease is granted
// elsewhere.
func TestSession_ClockRates(t *testing.T) {
	for name, rates := range map[string][3]float64{
		"holder slow, leader fast": {1.025, 0.975, 1},
		"holder fast, leader slow": {0.975, 1.025, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := fakecluster.New(t, 3, func(i int, cfg *protocol.Config) {
					cfg.Clock = clock.NewFake(rates[i], time.Duration(i)*time.Hour)
				})
				a, b := c.Nodes[1], c.Nodes[2]
				sa, sb := a.OpenSession(), b.OpenSession()
				for round := range 20 {
					key := fmt.Sprint("k", round)
					dropA, dropB := a.Service.Holder.Runs.Claim(key, ""), b.Service.Holder.Runs.Claim(key, "")
					a.Must(&fsm.Acquire{Key: key, SessionId: sa})
					b.Must(&fsm.Acquire{Key: key, SessionId: sb, Wait: true})
					time.Sleep(time.Duration(round) * 97 * time.Millisecond)
					c.Isolate(a)
					over := a.Session(sa).Ended()
					_, ok := fakecluster.Eventually(time.Minute, func() bool {
						l, ok := b.Machine.View().Lease(key)
						return ok && l.SessionID == sb
					})
					if !ok {
						t.Fatal("never passed on")
					}
					if !syncutil.IsClosed(over) {
						t.Fatalf("round %d: granted elsewhere while the holder trusted its lease", round)
					}
					c.Heal(a)
					sa = a.OpenSession()
					dropA()
					dropB()
				}
			})
		})
	}
}

// After a suspend, the session is invalid until the next confirmed keep-alive. A suspend
// longer than the TTL ends it before any check can succeed.
func TestSession_Suspend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		id := n.OpenSession()
		session := n.Session(id)
		time.Sleep(1500 * time.Millisecond)
		c.Isolate(n)
		n.Clock.Suspend(500 * time.Millisecond)
		if left := session.Remaining(); left != 0 {
			t.Errorf("trusted for %v right after a suspend, want 0", left)
		}
		if syncutil.IsClosed(session.Ending().Done()) {
			t.Error("a short suspend ended the session")
		}
		if err := session.Confirm(fakecluster.TimeoutIn(t, time.Second)); err == nil {
			t.Error("confirmed while cut off")
		}
		c.Heal(n)
		if err := session.Confirm(fakecluster.TimeoutIn(t, 2*time.Second)); err != nil {
			t.Errorf("confirm: %v", err)
		}
		if left := session.Remaining(); left < 3*time.Second {
			t.Errorf("trusted for %v after the confirmation, want almost 4s", left)
		}
		n.Clock.Suspend(30 * time.Second)
		if left := session.Remaining(); left != 0 {
			t.Errorf("trusted for %v after a suspend of 30s", left)
		}
		if !syncutil.IsClosed(session.Ending().Done()) || !syncutil.IsClosed(session.Ended()) {
			t.Error("the session outlived a suspend of 30s")
		}
		if err := session.Confirm(fakecluster.TimeoutIn(t, time.Second)); !errors.Is(err, fsm.ErrSessionExpired) {
			t.Errorf("confirm after 30s of suspend: %v, want ErrSessionExpired", err)
		}
	})
}

// A step of the wall clock sends a keep-alive and does nothing else, on the
// holder and on the leader.
func TestSession_WallJump(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		id := n.OpenSession()
		time.Sleep(1300 * time.Millisecond)
		before := n.Session(id).Remaining()
		n.Clock.StepWall(time.Hour)
		c.Nodes[0].Clock.StepWall(-time.Hour)
		if left := n.Session(id).Remaining(); left != before {
			t.Errorf("trusted for %v, %v before the step", left, before)
		}
		time.Sleep(clock.SuspendTick)
		if left := n.Session(id).Remaining(); left < before {
			t.Errorf("trusted for %v after the step, %v before it: want a keep-alive at once", left, before)
		}
		time.Sleep(time.Minute)
		if n.OpenSession() != id {
			t.Error("a step of the wall clock lost the session")
		}
	})
}

// Confirm needs a keep-alive sent after the call, not one already in flight. Concurrent
// callers share it.
func TestSession_Confirm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		id := n.OpenSession()
		var sent atomic.Int32
		c.Mu.Lock()
		c.Delay = 50 * time.Millisecond
		c.Before = func(_ *fakecluster.Node, m transport.Method) error {
			if m == protocol.MethodKeepAlive {
				sent.Add(1)
			}
			return nil
		}
		c.Mu.Unlock()
		time.Sleep(1500 * time.Millisecond)
		sent.Store(0)
		began := time.Now()
		var wg sync.WaitGroup
		for range 100 {
			wg.Go(func() {
				if err := n.Session(id).Confirm(t.Context()); err != nil {
					t.Error(err)
				}
				if d := time.Since(began); d < 100*time.Millisecond || d > 450*time.Millisecond {
					t.Errorf("confirmed after %v, want one round trip, two at most", d)
				}
			})
		}
		wg.Wait()
		if got := sent.Load(); got > 2 {
			t.Errorf("%d keep-alives of n1's session for 100 confirmations at once, want 1 or 2", got)
		}
	})
}

// A run that is still stopping after validity has ended keeps its session alive, so that
// nothing starts elsewhere. When it returns, the session is closed and another is opened.
func TestSession_RunsOutlastValidity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n, b := c.Nodes[1], c.Nodes[2]
		id := n.OpenSession()
		defer n.Service.Holder.Runs.Claim("k", "h")()
		token := n.Must(&fsm.Acquire{Key: "k", SessionId: id, Holder: "h"}).Token
		run, err := n.Begin(t.Context(), "k", token)
		if err != nil {
			t.Fatal(err)
		}
		c.SetCut(true, n, c.Nodes[0]) // n's requests are lost for just too long
		<-n.Session(id).Ending().Done()
		c.SetCut(false, n, c.Nodes[0])
		time.Sleep(time.Minute) // the run does not return
		if l, ok := b.Machine.View().Lease("k"); !ok || l.Token != token {
			t.Fatalf("lease %+v: it must stay with the run", l)
		}
		if !syncutil.IsClosed(n.Session(id).Ended()) {
			t.Error("the end of trust moved with keep-alives that came later")
		}
		if _, err := n.Service.Holder.Session(fakecluster.TimeoutIn(t, time.Second)); !errors.Is(err, fsm.ErrNoQuorum) {
			t.Errorf("a session for new work: %v, want none while the old one lives", err)
		}
		run.Returned()
		again := n.OpenSession()
		if again == id {
			t.Error("the session that had ended came back")
		}
		if _, ok := b.Machine.View().Session(id); ok {
			t.Error("the old session is still there")
		}
	})
}

// A session that is ended elsewhere (expired by the leader, or closed by a restart) is over as
// soon as the replica shows it, and another is opened.
func TestSession_GoneFromTheState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		id := n.OpenSession()
		c.Nodes[0].Must(&fsm.CloseSession{SessionId: id, Reason: fsm.CloseCrashed})
		synctest.Wait()
		if !syncutil.IsClosed(n.Session(id).Ending().Done()) || !syncutil.IsClosed(n.Session(id).Ended()) {
			t.Error("a session that is gone goes on")
		}
		if left := n.Session(id).Remaining(); left != 0 {
			t.Errorf("trusted for %v", left)
		}
		if n.OpenSession() == id {
			t.Error("the ID of a dead session was used again")
		}
	})
}
