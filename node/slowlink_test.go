package node_test

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport"
)

// throttledNetwork limits what each dialed connection sends, in a bubble.
type throttledNetwork struct {
	transport.Network
	perByte *atomic.Int64 // nanoseconds
}

func (n throttledNetwork) DialContext(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := n.Network.DialContext(ctx, addr)
	if err != nil {
		return nil, err
	}
	return throttledConn{conn, n.perByte}, nil
}

type throttledConn struct {
	net.Conn
	perByte *atomic.Int64
}

// Write runs in a bubble.
func (c throttledConn) Write(b []byte) (sent int, err error) {
	for sent < len(b) && err == nil {
		n := min(len(b)-sent, 16<<10)
		if n > 4<<10 { // small writes are made under locks, which would stop the bubble's clock
			time.Sleep(time.Duration(int64(n) * c.perByte.Load()))
		}
		n, err = c.Conn.Write(b[sent : sent+n])
		sent += n
	}
	return sent, err
}

func TestReplication_CatchesUpOverSlowLink(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for name, tc := range map[string]struct {
		entries, sessions int
		snapshotEntries   uint64
	}{
		"log":            {entries: 4, sessions: 700},
		"small snapshot": {entries: 8, sessions: 45, snapshotEntries: 2},
		"large snapshot": {entries: 8, sessions: 150, snapshotEntries: 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var perByte atomic.Int64
				c := nodetest.New(t, nodetest.Config{
					Edit:  func(_ int, cfg *node.Config) { cfg.Network = throttledNetwork{cfg.Network, &perByte} },
					Seams: func(_ int, s *failpoint.Hooks) { s.SnapshotEntries = tc.snapshotEntries },
				})
				c.WaitReady()
				leader := c.Node(c.WaitLeader())
				follower := (c.Leader() + 1) % 3
				must(t, c.Stop(follower))
				labels := map[string]string{} // 1 kB
				for i := range 16 {
					labels[fmt.Sprintf("l%02d", i)] = strings.Repeat("x", 56)
				}
				for entry := range tc.entries {
					p := &fsm.Proposal{NodeId: leader.ID(), Boot: leader.Boot()}
					for i := range tc.sessions {
						id := fmt.Sprintf("%016x%016x", entry, i)
						p.Commands = append(p.Commands, fsm.NewCommand(&fsm.OpenSession{SessionId: id, TtlMs: 60_000, Labels: fsm.LabelsOf(labels)}))
					}
					data, err := fsm.EncodeBatch(&fsm.Batch{Proposals: []*fsm.Proposal{p}})
					must(t, err)
					must(t, leader.ApplyRaw(c.Context(time.Second), data))
				}
				time.Sleep(5 * time.Second)
				term := leader.Status().Term

				perByte.Store(int64(time.Second / 150_000)) // 1.2 Mbit/s
				c.Start(follower)
				c.Until(45*time.Second, "a follower that has caught up", func() bool {
					// The leader keeps writing, and compacts its log.
					time.Sleep(2 * time.Second)
					ready := c.Node(follower).ReadyErr() == nil
					must(t, leader.ApplyRaw(c.Context(time.Second), nil))
					return ready
				})
				if _, ok := c.Node(follower).View().Session(strings.Repeat("0", 32)); !ok {
					t.Error("the follower lacks the first session")
				}
				if got := leader.Status().Term; got != term {
					t.Errorf("term changed from %d to %d", term, got)
				}
			})
		})
	}
}
