package node_test

import (
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/shared/attention"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
)

// holdWarnings counts the warnings that name the held workload.
type holdWarnings struct{ atomic.Int32 }

func (c *holdWarnings) Write(p []byte) (int, error) {
	if strings.Contains(string(p), "level=WARN") && strings.Contains(string(p), "held back") && strings.Contains(string(p), "key=tenants/acme") {
		c.Add(1)
	}
	return len(p), nil
}

func TestAttention_EachHoldIsLoggedOnceAndHasAMetric(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var warnings holdWarnings
		c := nodetest.New(t, nodetest.Config{Edit: func(_ int, cfg *node.Config) {
			cfg.Logger = slog.New(slog.NewTextHandler(&warnings, nil))
		}})
		c.WaitReady()
		for i := range 3 {
			joinTenants(t, c, i, "acme")
		}
		granted := func() (l *fsm.Lease) {
			leader := c.Node(c.WaitLeader())
			c.Until(time.Minute, "an owner", func() (held bool) {
				l, held = leader.View().Lease("tenants/acme")
				return held
			})
			return l
		}
		crashOwner := func() {
			owner := c.Index(granted().Who.NodeID)
			c.Crash(owner)
			time.Sleep(15 * time.Second)
			c.Start(owner)
			c.WaitReady()
			joinTenants(t, c, owner, "acme")
			time.Sleep(5 * time.Second)
		}
		want := func(logged int32, held map[string]float64) {
			t.Helper()
			if got := warnings.Load(); got != logged {
				t.Fatalf("the cluster has warned %d times, want %d", got, logged)
			}
			for i := range 3 {
				wantGauges(t, c.Node(i), "miw_workload_held", held)
				if got := gaugesOf(t, c.Node(i), "miw_attention")["held"]; got != float64(len(held)) {
					t.Fatalf("node %d counts %v held workloads in %+v", i, got, c.Node(i).Attention())
				}
			}
		}
		acme := map[string]float64{"tenants/acme": 1}
		for range 4 {
			crashOwner()
		}
		want(0, nil)
		crashOwner()
		want(1, acme)

		// A guard confirms a crash at once, so the next hold can begin before the list is updated.
		time.Sleep(syncutil.UntilTick(attention.Interval) + time.Millisecond)
		leader := c.Node(c.Leader())
		mustApply(t, leader, &fsm.SetPause{Group: "tenants", Workload: "acme"})
		mustApply(t, leader, &fsm.CloseSession{SessionId: granted().SessionID, Reason: fsm.CloseCrashed})
		time.Sleep(5 * time.Second)
		want(2, acme)

		mustApply(t, c.Node(c.Leader()), &fsm.SetPause{Group: "tenants", Workload: "acme"})
		time.Sleep(2 * time.Second)
		want(2, nil)
	})
}
