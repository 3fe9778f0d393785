package node_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
)

// The tests that sleep run in a bubble.

// wantLeaderReason checks that the readiness and the calls of the nodes give a reason.
func wantLeaderReason(t *testing.T, c *nodetest.Cluster, reason string, nodes ...int) {
	t.Helper()
	for _, i := range nodes {
		n, errs := c.Node(i), map[string]error{}
		_, errs["write"] = n.Propose(c.Context(time.Second), &fsm.OpenSession{SessionId: strings.Repeat("cd", 16), TtlMs: 10_000})
		if err := errs["write"]; fsm.CodeOf(err) == fsm.CodeUncertain { // it has reached the leader
			wantFailure(t, err, context.DeadlineExceeded, reason)
			delete(errs, "write")
		}
		_, _, errs["read"] = n.Read(c.Context(time.Second), node.Linearizable)
		_, errs["session"] = n.Session(c.Context(time.Second))
		for call, err := range errs {
			if !errors.Is(err, fsm.ErrNoQuorum) {
				t.Errorf("node %d, %s: %v does not match ErrNoQuorum", i, call, err)
			}
		}
		_, _, errs["local read"] = n.Read(c.Context(time.Second), node.Local)
		errs["readiness"] = n.ReadyErr()
		for call, err := range errs {
			if fsm.CodeOf(err) != fsm.CodeNotReady || !strings.Contains(err.Error(), reason) || strings.Contains(err.Error(), "no_quorum") {
				t.Errorf("node %d, %s: got %v, want not_ready with %q", i, call, err, reason)
			}
		}
	}
}

func TestLeaderWait_Rival(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSplit(t, 3, 3, persistent)
		saveState(t, s.Cluster, 0)
		stopAll(t, s.Cluster, s.a...)
		submit(t, s.Cluster, 4, &fsm.Acquire{Key: "k", SessionId: submit(t, s.Cluster, 4, &fsm.OpenSession{SessionId: strings.Repeat("ab", 16), TtlMs: 60_000}).SessionId})
		s.heal()
		startAll(s.Cluster, s.a...)
		time.Sleep(10 * time.Second)
		wantLeaderReason(t, s.Cluster, "waiting for another cluster to stop", s.a...)
	})
}
