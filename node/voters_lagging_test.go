package node_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/sweep"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/node"
)

// Every test in this file runs in a bubble.

// lagBehindSlowLink returns once the voter slow cannot keep up with the writes of the leader.
func lagBehindSlowLink(t *testing.T, c *nodetest.Cluster, leader, slow int, oneWay time.Duration) {
	slowFirst(1, oneWay, 300*time.Microsecond).ramp(c, slow, 10*time.Second)
	write := &fsm.MarkInstance{InstanceId: c.Node(slow).InstanceID(), Mark: fsm.MarkCordon}
	for end := time.Now().Add(15 * time.Second); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		if _, err := c.Node(leader).Submit(c.Context(time.Second), write); err != nil {
			t.Fatal(err)
		}
	}
}

// A deploy kills a voter that lags behind a slow link, and the next one as soon as the replacement is ready.
// If the slow voter lives instead, it must not keep a new replica waiting.
func TestVoters_LaggingBehindSlowLink(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	var cases sweep.Cases
	defer cases.Finish()
	for _, oneWay := range []time.Duration{200, 400, 600, 900, 1200, 1500} {
		for _, dies := range []bool{true, false} {
			if !dies && oneWay > 1000 { // to a new node, such a link counts as a partition
				continue
			}
			cases.Add([]any{oneWay, dies}, func() {
				cfg := nodetest.Config{Nodes: 3, Unchecked: true, Edit: func(_ int, cfg *node.Config) { cfg.Ephemeral = true }}
				bubble(t, fmt.Sprintf("%d ms, dies %v", oneWay, dies), cfg, func(t *testing.T, c *nodetest.Cluster) {
					c.Net.SetDefault(300*time.Microsecond, 200*time.Microsecond, 0)
					c.WaitReady()
					time.Sleep(10 * time.Second)
					leader := c.WaitLeader()
					slow, next := (leader+1)%3, (leader+2)%3
					lagBehindSlowLink(t, c, leader, slow, oneWay*time.Millisecond)
					if !dies {
						began := time.Now()
						c.WaitReady(c.Add())
						if took := time.Since(began); took > 10*time.Second {
							t.Errorf("the new replica was ready after %v", took)
						}
						return
					}
					c.Isolate(slow) // its host dies, so no connection is reset
					c.Crash(slow)
					c.WaitReady(c.Add())
					c.Crash(next)
					if time.Sleep(30 * time.Second); c.Leader() < 0 {
						t.Errorf("the quorum is lost\n%s", c.Describe())
					}
				})
			})
		}
	}
}
