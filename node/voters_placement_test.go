package node_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/node/nodetest"
)

// wantQuiet checks that the leader commits nothing but the entries of its first seconds.
func wantQuiet(t *testing.T, c *nodetest.Cluster) {
	t.Helper()
	time.Sleep(5 * time.Second)
	leader := c.WaitLeader()
	before := c.Node(leader).Status()
	time.Sleep(10 * time.Second)
	if after := c.Node(leader).Status(); after.CommitIndex != before.CommitIndex || after.Term != before.Term {
		t.Errorf("the commit index went from %d to %d, and the term from %d to %d", before.CommitIndex, after.CommitIndex, before.Term, after.Term)
	}
}

// The nodes start zone by zone. The cluster then survives the loss of each zone in turn.
func TestVoters_SurviveTheLossOfAZone(t *testing.T) {
	for _, tt := range []struct {
		zones  string // of each node
		voters int
	}{{"xxxyz", 3}, {"xxxyyz", 5}, {"xxxyyyzzz", 5}, {"xxxxyyyzz", 7}} {
		bubble(t, fmt.Sprintf("%+v", tt), nodetest.Config{Nodes: len(tt.zones), Expect: 3, Voters: tt.voters, Idle: true, Edit: func(i int, cfg *node.Config) {
			cfg.Zone = tt.zones[i : i+1]
		}}, func(t *testing.T, c *nodetest.Cluster) {
			startInOrder(c)
			for _, zone := range "xyz" {
				wantQuiet(t, c)
				from, to := strings.IndexRune(tt.zones, zone), strings.LastIndex(tt.zones, string(zone))
				for i := from; i <= to; i++ {
					c.Crash(i)
				}
				time.Sleep(10 * time.Second)
				acquire(t, c, c.WaitLeader(), string(zone))
				for i := from; i <= to; i++ {
					c.Start(i)
				}
				c.WaitReady()
			}
		})
	}
}
