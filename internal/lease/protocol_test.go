package lease_test

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/internal/testing/fakecluster"
	"github.com/miwnode/miwnode/transport"
)

// TestScenario_LeaseRules covers schedules that only a directed test can produce.
func TestScenario_LeaseRules(t *testing.T) {
	t.Run("validity_comes_only_from_confirmed_responses", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := fakecluster.New(t, 3)
			n, rival := c.Nodes[1], c.Nodes[2]
			id, rid := n.OpenSession(), rival.OpenSession()
			defer n.Service.Holder.Runs.Claim("w", "")()
			defer rival.Service.Holder.Runs.Claim("w", "")()
			n.Must(&fsm.Acquire{Key: "w", SessionId: id})
			rival.Must(&fsm.Acquire{Key: "w", SessionId: rid, Wait: true})

			// Every keep-alive of n fails, in four ways in turn, while the rival's succeed.
			var kind atomic.Int64
			c.Mu.Lock()
			c.Before = func(from *fakecluster.Node, m transport.Method) error {
				if from != n || m != protocol.MethodKeepAlive {
					return nil
				}
				switch kind.Add(1) % 4 {
				case 0:
					return fsm.Errorf(fsm.CodeNotReady, "lost leadership before")
				case 1:
					return protocol.NotSent(errors.New("refused"))
				}
				return nil
			}
			c.After = func(from *fakecluster.Node, m transport.Method) error {
				if from != n || m != protocol.MethodKeepAlive {
					return nil
				}
				if kind.Load()%4 == 2 {
					return errors.New("timed out")
				}
				return errors.New("malformed reply")
			}
			c.Mu.Unlock()
			stop := make(chan struct{})
			overlap := make(chan struct{}, 1)
			go func() { // watches for an overlap
				for {
					select {
					case <-stop:
						return
					case <-time.After(time.Millisecond):
					}
					l, ok := rival.Machine.View().Lease("w")
					if ok && l.SessionID != id && n.Session(id).Remaining() > 0 {
						select {
						case overlap <- struct{}{}:
						default:
						}
					}
				}
			}()
			<-n.Session(id).Ended()
			// Some of n's requests reached the leader and extended its deadline there. n got
			// no confirmation, so it must not trust the session.
			if _, live := c.Nodes[0].Machine.View().Session(id); !live && kind.Load() < 4 {
				t.Error("n sent too few keep-alives for the test to show anything")
			}
			for round := kind.Load(); kind.Load() < 1000; {
				time.Sleep(time.Second)
				if kind.Load() == round {
					break // n has no session any more: nothing to renew
				}
				round = kind.Load()
			}
			close(stop)
			synctest.Wait()
			if len(overlap) > 0 {
				t.Error("n trusted a lease that the rival had")
			}
			if n.Session(id).Remaining() > 0 {
				t.Error("unknown is not owner")
			}
		})
	})

	t.Run("a_leader_that_was_stopped", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := fakecluster.New(t, 3)
			old := c.Nodes[0]
			ids := []string{old.OpenSession()}
			for _, n := range c.Nodes[1:] {
				n.OpenSession()
				for i := range 50 {
					n.Must(&fsm.Acquire{Key: fmt.Sprintf("%s/%d", n.ID, i), SessionId: n.OpenSession()})
					defer n.Service.Holder.Runs.Claim(fmt.Sprintf("%s/%d", n.ID, i), "")()
				}
				ids = append(ids, n.OpenSession())
			}
			time.Sleep(2 * time.Second)
			// Simulate SIGSTOP: the leader's timers and network stop, and it does not learn
			// that it was replaced.
			old.Clock.Freeze()
			c.Isolate(old)
			time.Sleep(2 * time.Second)
			c.Elect(1)
			time.Sleep(8 * time.Second)
			if _, ok := old.Serving(); !ok {
				t.Fatal("the old leader knows: the test shows nothing")
			}
			index := len(c.Log)
			// Simulate SIGCONT: the requests in its sockets are handled first.
			old.Clock.Thaw()
			c.Heal(old)
			for _, id := range ids[1:] {
				reply, err := old.Service.HandleKeepAlive(fakecluster.TimeoutIn(t, 2*time.Second), transport.Identity{NodeID: old.ID, Boot: old.Boot}, &nodepb.KeepAliveRequest{SessionIds: []string{id}})
				if err == nil {
					t.Errorf("a keep-alive was confirmed by a leader that was replaced 8s ago: %v", reply)
				}
			}
			time.Sleep(10 * time.Second)
			for i := index; i < len(c.Log); i++ {
				b, err := fsm.DecodeBatch(c.Log[i].Data)
				if err != nil {
					t.Fatal(err)
				}
				for _, p := range b.Proposals {
					for _, cmd := range p.Commands {
						if e, ok := fsm.OpOf(cmd).(*fsm.ExpireSession); ok && e.Term == 1 {
							t.Errorf("the old leader expired a session in term %d", e.Term)
						}
					}
				}
			}
			for i, n := range c.Nodes[1:] {
				if n.OpenSession() != ids[i+1] {
					t.Errorf("%s lost its session", n.ID)
				}
			}
		})
	})

	// An expiry decided in an earlier term and committed in a later one does not end the
	// session.
	t.Run("expiry_of_an_earlier_term", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := fakecluster.New(t, 3)
			n := c.Nodes[1]
			id := n.OpenSession()
			n.Must(&fsm.Acquire{Key: "k", SessionId: id})
			defer n.Service.Holder.Runs.Claim("k", "")()
			out := c.Commit(fsm.NewCommand(&fsm.ExpireSession{SessionId: id, Term: 1}))
			if code := fsm.Code(out.Proposals[0].Results[0].Code); code != fsm.CodeDone {
				t.Fatalf("in its own term: %v", code)
			}
			id = n.OpenSession()
			c.Elect(2)
			out = c.Commit(fsm.NewCommand(&fsm.ExpireSession{SessionId: id, Term: 1}))
			if code := fsm.Code(out.Proposals[0].Results[0].Code); code != fsm.CodeWrongState {
				t.Errorf("in a later term: %v, want wrong_state", code)
			}
			if n.OpenSession() != id {
				t.Error("the session ended")
			}
		})
	})
}
