// Package bootstrap decides what a node without a cluster does next, and stores its commitment.
package bootstrap

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
)

// MissingHostWait is how long a new node waits for a join address at which nothing runs, before
// it may bootstrap without it. A member there may be restarting.
const MissingHostWait = 5 * time.Second

// missingHalfWait replaces MissingHostWait while at least half of a list of hosts is missing. Those
// hosts may be a whole cluster that is restarting.
const missingHalfWait = 2 * time.Minute

var errReserve = errors.New("a replica has the state of a former cluster in reserve, which must be recovered")

// bootstrapSet selects the initial members of a cluster: the n smallest IDs among the nodes
// that see each other and expect n. It returns nil if there are too few, or if a peer belongs
// to a cluster, is committed to an attempt or has a state in reserve.
func bootstrapSet(self *nodepb.Peer, peers []*nodepb.Peer, n int) []*nodepb.Peer {
	set := []*nodepb.Peer{self}
	for _, p := range peers {
		if p.ClusterId != "" || p.PromisedTo != "" || p.HasReserve {
			return nil
		}
		if int(p.Expect) == n && p.NodeId != self.NodeId && !p.Leaving {
			set = append(set, p)
		}
	}
	if n < 1 || len(set) < n {
		return nil
	}
	slices.SortFunc(set, func(a, b *nodepb.Peer) int { return strings.Compare(a.NodeId, b.NodeId) })
	return set[:n]
}

// CommonVersion returns the newest state version that all peers support. A new cluster
// starts at a version that every initial member can apply.
func CommonVersion(peers []*nodepb.Peer) uint32 {
	version := fsm.Version
	for _, p := range peers {
		version = min(version, max(1, p.MaxVersion))
	}
	return version
}

// Facts is what a node without a cluster knows.
type Facts struct {
	ID         string
	Peers      []*nodepb.Peer // recently seen
	Commitment Commitment

	Expect    int
	Join      []string
	Ephemeral bool
	HostList  bool // Join names each host

	HasReserve  bool // see nodepb.Reserve
	SawCluster  bool // a peer has reported that it belongs to a cluster
	WrongSecret error
	LastErr     string // why the last round found nothing
	Blocked     error  // why the last join or bootstrap did not go ahead
}

// Action is what a node does once no peer has admitted it to a cluster.
type Action int

// The actions.
const (
	Wait           Action = iota
	AwaitInitiator        // the node is committed
	CheckInitiator        // it is committed, and the initiator may be gone with its data
	Initiate
)

// Step is the result of Next.
type Step struct {
	Action Action
	Others []*nodepb.Peer // for Initiate: the other initial members
	// Reason explains what the node is waiting for.
	Reason string
}

// Next returns the node's next step.
func Next(f Facts) Step {
	step := Step{Reason: "the node belongs to no cluster yet: " + f.reason()}
	committed, set := f.Commitment.ClusterID != "", bootstrapSet(&nodepb.Peer{NodeId: f.ID}, f.Peers, f.Expect)
	switch {
	case committed && f.Ephemeral && !slices.ContainsFunc(f.Peers, f.Commitment.Pending):
		step.Action = CheckInitiator
	case committed:
		step.Action = AwaitInitiator
	case set != nil && set[0].NodeId == f.ID && !f.HasReserve:
		step.Action, step.Others = Initiate, set[1:]
	}
	return step
}

func (f Facts) reason() string {
	free := 1
	for _, p := range f.Peers {
		switch {
		case p.ClusterId != "" && errors.Is(f.Blocked, fsm.ErrNoQuorum):
			return fmt.Sprintf("cluster %s exists, but node %s knows no leader to admit this one; miwnode status on that node shows why", p.ClusterId, p.NodeId)
		case p.ClusterId != "" && f.Blocked != nil:
			return fmt.Sprintf("it cannot join cluster %s through node %s: %v", p.ClusterId, p.NodeId, f.Blocked)
		case p.ClusterId != "":
			return fmt.Sprintf("it is joining cluster %s through node %s", p.ClusterId, p.NodeId)
		case p.PromisedTo != "" && f.Commitment.ClusterID == "":
			return fmt.Sprintf("node %s is committed to a bootstrap; if this persists, miwnode status on that node shows why", p.NodeId)
		case int(p.Expect) == f.Expect:
			free++
		}
	}
	switch enough := f.Expect > 0 && free >= f.Expect; {
	case f.HasReserve || slices.ContainsFunc(f.Peers, (*nodepb.Peer).GetHasReserve):
		return errReserve.Error()
	case enough && f.Blocked != nil:
		return f.Blocked.Error()
	case f.Commitment.ClusterID != "" && f.Commitment.Initiator != f.ID:
		return fmt.Sprintf("it is waiting for node %s, which began to bootstrap one; "+
			"restart that node or, if its data is lost, restart this one with an empty data directory", f.Commitment.Initiator)
	case enough:
		return fmt.Sprintf("all %d expected nodes are seen; the one with the lowest ID bootstraps the cluster; if this persists, miwnode status on that node shows why; last error: %s", f.Expect, f.LastErr)
	case f.Expect > 0:
		return fmt.Sprintf("%d of %d expected nodes seen; start the others and check the join addresses, or lower --bootstrap-expect (MIW_BOOTSTRAP_EXPECT) if there are no others; last error: %s", free, f.Expect, f.LastErr)
	}
	return fmt.Sprintf("no member responds at %s; last error: %s", strings.Join(f.Join, ", "), f.LastErr)
}

// CheckPoll returns why the result of a poll rules out a bootstrap, or nil. waited is how long
// the node has looked for a cluster.
func CheckPoll(f Facts, p discovery.Poll, waited time.Duration) error {
	own := f.Commitment
	for _, peer := range p.Peers {
		switch {
		case peer.ClusterId != "":
			return fmt.Errorf("node %s belongs to cluster %s", peer.NodeId, peer.ClusterId)
		case peer.HasReserve:
			return errReserve
		case peer.PromisedTo != "" && peer.PromisedTo != own.ClusterID && !slices.Contains(own.Abandoned, peer.PromisedTo):
			return fmt.Errorf("node %s is committed to another bootstrap", peer.NodeId)
		}
	}
	if f.WrongSecret != nil {
		return f.WrongSecret
	}
	missing := p.Hidden
	if f.Ephemeral || f.SawCluster || p.Widest > f.Expect {
		missing = cmp.Or(missing, p.Down)
	}
	if missing != nil {
		return fmt.Errorf("it bootstraps only after every join address has responded and none belongs to a cluster: %w", missing)
	}
	// If at least half of the hosts are missing, they may be a cluster that is restarting. A bootstrap
	// would then create a second one.
	running := len(p.Peers) + 1
	halfMissing := f.HostList && p.Down != nil && p.Absent >= running
	if halfMissing && waited < missingHalfWait {
		return fmt.Errorf("only %d of %d hosts respond, so it waits up to %v for the others before it bootstraps: %w", running, running+p.Absent, missingHalfWait, p.Down)
	}
	return nil
}
