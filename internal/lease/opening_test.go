package lease_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/testing/fakecluster"
	"github.com/miwnode/miwnode/transport"
)

// Validity counts from the first attempt to open the session. If that was too long ago, the
// session is not handed out until a keep-alive is confirmed.
func TestSession_OpenCountsFromFirstAttempt(t *testing.T) {
	for name, wait := range map[string]time.Duration{"soon": 2 * time.Second, "late": 5500 * time.Millisecond} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := &fakecluster.Cluster{T: t, Cuts: map[[2]string]bool{}}
				for i := range 3 {
					c.AddNode(i, 1)
				}
				c.Commit(fsm.NewCommand(&fsm.InitCluster{ClusterId: "test", Version: fsm.Version}))
				n := c.Nodes[1]
				t.Cleanup(func() {
					for _, n := range c.Nodes {
						n.Halt()
					}
				})
				began := n.Clock.Boot()
				var keepAlives atomic.Int32
				c.Before = func(_ *fakecluster.Node, m transport.Method) error {
					if m == protocol.MethodKeepAlive {
						if keepAlives.Add(1); name == "soon" {
							return errors.New("lost")
						}
					}
					return nil
				}
				n.Start()
				c.Nodes[0].Start()
				time.Sleep(wait)
				c.Elect(0)
				id := n.OpenSession()
				left := n.Session(id).Remaining()
				until := n.Clock.Boot() + left - began
				switch {
				case name == "soon" && until != 4*time.Second:
					t.Errorf("trusted until %v after the first sending, want T-M-S = 4s", until)
				case name == "late" && (keepAlives.Load() == 0 || left < 3*time.Second):
					t.Errorf("trusted for %v after %d keep-alives, want a confirmed one first", left, keepAlives.Load())
				}
			})
		})
	}
}

// Leaving closes the session with a log entry, or returns an error if it cannot.
func TestSession_Close(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n, m := c.Nodes[1], c.Nodes[2]
		id := n.OpenSession()
		if err := n.Service.CloseSession(fakecluster.TimeoutIn(t, time.Second)); err != nil {
			t.Errorf("close: %v", err)
		}
		if _, ok := c.Nodes[0].Machine.View().Session(id); ok {
			t.Error("the session is still there")
		}
		if !syncutil.IsClosed(n.Session(id).Ended()) {
			t.Error("work under a closed session is not told")
		}
		if _, err := n.Service.Holder.Session(t.Context()); !errors.Is(err, fsm.ErrClosing) {
			t.Errorf("session after close: %v, want ErrClosing", err)
		}
		m.OpenSession()
		c.Isolate(m)
		began := time.Now()
		if err := m.Service.CloseSession(fakecluster.TimeoutIn(t, 3*time.Second)); !errors.Is(err, fsm.ErrNoQuorum) {
			t.Errorf("close while cut off: %v, want ErrNoQuorum", err)
		}
		if d := time.Since(began); d != 3*time.Second {
			t.Errorf("took %v, want the 3s it was given", d)
		}
	})
}

// With a restart proof, a node's next boot closes the previous session in the entry that opens
// the new one. Without it, the session expires after its TTL.
func TestSession_RestartProof(t *testing.T) {
	for _, proved := range []bool{true, false} {
		t.Run(fmt.Sprint(proved), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := fakecluster.New(t, 3)
				n := c.Nodes[1]
				id := n.OpenSession()
				time.Sleep(2 * time.Second)
				n.Halt()
				c.Mu.Lock()
				c.Nodes = slices.Delete(c.Nodes, 1, 2)
				c.Mu.Unlock()
				again := c.AddNode(1, 2, func(_ int, cfg *protocol.Config) {
					cfg.RestartProved = func(context.Context) bool { return proved }
				})
				restarted := time.Now()
				again.Start()
				again.OpenSession()
				took, ok := fakecluster.Eventually(time.Minute, func() bool { _, live := c.Nodes[0].Machine.View().Session(id); return !live })
				switch {
				case !ok:
					t.Error("the former session was never ended")
				case proved && time.Since(restarted) > 0:
					t.Errorf("ended %v after the restart, want at once", took)
				case !proved && (took < 4*time.Second || took > 7*time.Second):
					t.Errorf("ended %v after the restart, want by its TTL of 6s", took)
				}
			})
		})
	}
}
