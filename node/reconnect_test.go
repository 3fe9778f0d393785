package node_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

// A node that comes back has a session within a second, however long it was away. The leader
// does not wait for raft's backoff after failed requests.
func TestReconnect_OpensSessionAtOnce(t *testing.T) {
	t.Parallel()
	for _, away := range []time.Duration{3 * time.Second, 18 * time.Second, 2 * time.Minute} {
		t.Run(away.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := nodetest.New(t, nodetest.Config{Seed: 7})
				c.WaitReady()
				victim := (c.WaitLeader() + 1) % 3
				c.Crash(victim)
				time.Sleep(away)
				start := time.Now()
				c.Start(victim)
				if _, err := c.Node(victim).Session(c.Context(30 * time.Second)); err != nil {
					t.Fatal(err)
				}
				if took := time.Since(start); took > time.Second {
					t.Errorf("it has a session after %v", took)
				}
			})
		})
	}
}
