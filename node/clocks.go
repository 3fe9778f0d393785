package node

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/node/internal/clustertime"
)

// ClusterTime returns the time by which schedules are due and log entries are stamped. It is the
// node's wall time, unless that is more than a second from the median of up to five members'
// clocks; then it is that median. Until the node has first compared the clocks, it returns its
// wall time and false. It never blocks.
func (n *Node) ClusterTime() (now time.Time, known bool) { return n.clusterClock.Now() }

func newClusterClock(n *Node) *clustertime.Clock {
	return &clustertime.Clock{
		Clock: n.clock, ID: n.ident.ID, Log: n.log, Raft: n.raft, Peers: peerCaller{n},
		Timeout: 2 * max(n.cfg.Timing.RaftTimeout, DefaultRaftTimeout), Members: n.votersFirst,
	}
}

// votersFirst returns the IDs of the voters and then those of the learners.
func (n *Node) votersFirst() []string {
	var voters, learners []string
	for _, s := range n.raft.Servers() {
		if s.Suffrage == raft.Voter {
			voters = append(voters, string(s.ID))
		} else {
			learners = append(learners, string(s.ID))
		}
	}
	return append(voters, learners...)
}

// maxClockWarnings limits the nodes that clockWarnings names.
const maxClockWarnings = 10

// clockWarnings names the members whose clocks are wrong, worst first. For those that this node
// does not compare itself with, it relies on their reports.
func (n *Node) clockWarnings() (warnings []string) {
	offsets, tied := n.clusterClock.Offsets()
	gossiped := n.members.gossiped()
	for id, s := range n.members.statuses() {
		if _, compared := offsets[id]; !compared && gossiped[id].State == "alive" {
			offsets[id] = s.ClockOffset
		}
	}
	maps.DeleteFunc(offsets, func(_ string, d time.Duration) bool { return d.Abs() <= clustertime.Tolerance })
	size := func(id string) time.Duration { return offsets[id].Abs().Round(time.Second) }
	advice := "synchronize it"
	if tied {
		advice = "no majority of the clocks agrees, so check them all"
	}
	for i, id := range slices.SortedFunc(maps.Keys(offsets), func(a, b string) int { return cmp.Or(cmp.Compare(size(b), size(a)), cmp.Compare(a, b)) }) {
		if i == maxClockWarnings {
			return append(warnings, fmt.Sprintf("in total, %d nodes have a wrong clock; see the metric miw_clock_offset_seconds", len(offsets)))
		}
		side := "ahead of"
		if offsets[id] < 0 {
			side = "behind"
		}
		warnings = append(warnings, fmt.Sprintf("the clock of node %s is %v %s the cluster's time; %s", id, size(id), side, advice))
	}
	return warnings
}
