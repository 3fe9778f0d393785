package node_test

import (
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
)

// Every test in this file runs in a bubble.

func TestMetrics_AutomaticRecovery(t *testing.T) {
	t.Parallel()
	cfg := nodetest.Config{Nodes: 5, Expect: 3, Idle: true, Unchecked: true, Edit: func(_ int, cfg *node.Config) {
		cfg.Join, cfg.Ephemeral, cfg.AutoRecover = []string{"app"}, true, time.Minute
	}}
	bubble(t, "two of three", cfg, func(t *testing.T, c *nodetest.Cluster) {
		want := func(i int, name string, least, most int64) {
			t.Helper()
			if got := int64(metricValue(t, c.Node(i), name)); got < least || got > most {
				t.Errorf("node %d: %s is %d, want %d to %d", i, name, got, least, most)
			}
		}
		deploy(c, 0, 1, 2)
		time.Sleep(20 * time.Second)
		c.Crash(0)
		c.Crash(1)
		lost := time.Now().Unix()
		deploy(c, 2, 3, 4)
		time.Sleep(30 * time.Second)
		want(2, "miw_recovery_waiting", 1, 1)
		want(2, "miw_recovery_timestamp_seconds", 0, 0)
		want(2, "miw_recovery_leader_contact_timestamp_seconds", 0, 0)

		time.Sleep(time.Minute)
		for _, i := range []int{2, 3, 4} {
			want(i, "miw_recovery_waiting", 0, 0)
			want(i, "miw_recovery_timestamp_seconds", lost+60, lost+90)
			want(i, "miw_recovery_leader_contact_timestamp_seconds", lost-2, lost+2)
		}
	})
}
