package discovery

import (
	"cmp"
	"maps"
	"net"
	"slices"

	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/internal/platform/loopback"
)

// Response is the result of querying one address.
type Response struct {
	Addr    string
	Reply   *nodepb.DiscoverReply
	Err     error
	Stalled bool // a process accepts connections, but does not respond
	Refused bool // a node has refused the call, or belongs to another service
}

// Poll is the result of querying the join addresses and all other known peers.
type Poll struct {
	// Peers holds the newest description of each node that has responded, or that this node or
	// a responding one has recently heard from.
	Peers  []*nodepb.Peer
	Widest int   // see Answer
	Down   error // a join name or address at which nothing seems to run
	Hidden error // a node may be running that has not responded
	Absent int   // the number of join names under which nothing seems to run

	Refused   int  // the number of join addresses at which a node has refused the call
	ListsSelf bool // peers can find this node at a join address
}

// Complete reports whether every join address has responded.
func (p Poll) Complete() bool { return p.Down == nil && p.Hidden == nil }

// Poll combines the responses with the recently seen peers, for the node with the given ID and addresses.
func (s *Peers) Poll(answer Answer, responses []Response, id string, own ...string) Poll {
	p := Poll{Widest: answer.Widest, Down: answer.Err, Hidden: answer.partial, ListsSelf: answer.Lists(own...)}
	down := make(map[string]bool)
	var direct, indirect []*nodepb.Peer
	for _, r := range responses {
		switch listed := answer.Lists(r.Addr); {
		case r.Err == nil:
			direct, indirect = append(direct, cmp.Or(r.Reply.Self, &nodepb.Peer{})), append(indirect, r.Reply.Known...)
			if host, _, _ := net.SplitHostPort(r.Addr); listed && r.Reply.Self.GetNodeId() == id && !loopback.IsHost(host) {
				p.ListsSelf = true // the node advertises a name, or another of its addresses
			}
		case r.Stalled:
			p.Hidden = r.Err
		case listed && r.Refused:
			p.Hidden = r.Err
			p.Refused++
		case listed:
			p.Down, down[r.Addr] = r.Err, true
		}
	}
	for _, addrs := range answer.byName {
		if !slices.ContainsFunc(addrs, func(addr string) bool { return !down[addr] }) {
			p.Absent++
		}
	}
	newest := make(map[string]*nodepb.Peer)
	for _, peer := range slices.Concat(indirect, s.Recent(), direct) {
		if other := newest[peer.NodeId]; peer.NodeId != id && (other == nil || compareAge(peer, other) >= 0) {
			newest[peer.NodeId] = peer
		}
	}
	p.Peers = slices.Collect(maps.Values(newest))
	return p
}
