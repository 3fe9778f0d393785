package fsm

import (
	"cmp"
	"slices"
	"sort"
	"strings"

	"github.com/miwnode/miwnode/internal/base/stateversion"
)

// client is the deduplication record of a proposing node: its boot and the results that its
// callers may not have received yet.
type client struct {
	nodeID   string
	boot     uint64
	lowWater uint64
	retired  uint64          // revision since which the node is not a member; 0 for a member
	results  []*cachedResult // sorted by seq; shared with Views, so only appended to or copied
	epoch    uint64
}

// cachedResult is the stored result of one command. It is immutable.
type cachedResult struct {
	seq      uint64
	result   *Result
	acquired claim // set for a granted or queued acquire; replay checks it against the current state
}

// claim identifies a queue position or a grant. An empty key means none.
type claim struct{ key, session, holder string }

// client returns a mutable record of the node, advanced to boot. It returns nil if a later
// boot has already proposed.
func (s *State) client(nodeID string, boot uint64) *client {
	c, ok := s.clients.Get(nodeID)
	switch {
	case !ok:
		nodeID = strings.Clone(nodeID)
		c = &client{nodeID: nodeID, boot: boot, epoch: s.epoch}
		if s.cluster.version >= stateversion.Membership {
			// A member already has a record, created when it was added.
			s.trimNonMembers()
			c.retired = s.cluster.revision
		}
		s.clients.Set(nodeID, c)
	case boot < c.boot:
		return nil
	case c.epoch != s.epoch:
		n := *c
		c, n.epoch = &n, s.epoch
		s.clients.Set(c.nodeID, c)
	}
	if boot > c.boot {
		next := client{nodeID: c.nodeID, boot: boot, epoch: s.epoch}
		if s.cluster.version >= stateversion.Membership {
			next.retired = c.retired
		}
		*c = next
	}
	return c
}

// raiseLowWater drops the results below the new low-water mark.
func (c *client) raiseLowWater(lowWater uint64) {
	if lowWater <= c.lowWater {
		return
	}
	c.lowWater = lowWater
	i, _ := c.find(lowWater)
	c.results = c.results[i:]
}

func (c *client) find(seq uint64) (int, bool) {
	// New commands nearly always come last.
	if n := len(c.results); n == 0 || c.results[n-1].seq < seq {
		return n, false
	}
	i := sort.Search(len(c.results), func(i int) bool { return c.results[i].seq >= seq })
	return i, c.results[i].seq == seq
}

func (c *client) cache(i int, m *cachedResult) {
	if i == len(c.results) {
		c.results = append(c.results, m)
		return
	}
	// Out of order. Copy the slice, because a View may share it.
	c.results = slices.Insert(slices.Clone(c.results), i, m)
}

func (s *State) applyProposal(p *Proposal) []*Result {
	out := make([]*Result, len(p.GetCommands()))
	slab := make([]Result, len(out))
	for i := range out {
		out[i] = &slab[i]
		out[i].Revision = s.cluster.revision
	}
	var c *client
	if p.GetNodeId() != "" {
		if c = s.client(p.NodeId, p.Boot); c == nil {
			for _, r := range out {
				s.refuse(r, Errorf(CodeWrongState, "the command is from boot %d of node %s, which has since restarted", p.Boot, p.NodeId))
			}
			return out
		}
		c.raiseLowWater(p.LowWater)
	}
	for i, cmd := range p.Commands {
		out[i] = s.runOnce(c, cmd, out[i])
	}
	return out
}

// runOnce applies a command unless its sequence number is a duplicate, and returns its result.
func (s *State) runOnce(c *client, cmd *Command, r *Result) *Result {
	s.acquired, s.author = claim{}, shareOf(cmd.GetClientRole())
	seq := cmd.GetSeq()
	if seq == 0 {
		return s.runOncePerKey(cmd, r)
	}
	if c == nil {
		s.refuse(r, invalid("node_id", "is required if a command has a sequence number"))
		return r
	}
	if seq < c.lowWater {
		s.refuse(r, Errorf(CodeWrongState, "command %d is a duplicate whose result is no longer cached", seq))
		return r
	}
	i, known := c.find(seq)
	if known {
		return s.replay(c.results[i], r)
	}
	if len(c.results) >= maxResults {
		s.refuse(r, Errorf(CodeOverloaded, "the limit of %d unacknowledged results for this node has been reached; retry later", len(c.results)))
		return r
	}
	r = s.runOncePerKey(cmd, r)
	c.cache(i, &cachedResult{seq: seq, result: r, acquired: s.acquired})
	return r
}

// replay returns the cached result for a duplicate command. The results of Acquire and
// OpenSession are checked against the current state, so they never report a grant, queue
// position or session that has ended.
func (s *State) replay(m *cachedResult, r *Result) *Result {
	if id := m.result.SessionId; id != "" {
		if _, err := s.liveSession(id); err != nil {
			s.refuse(r, err)
			return r
		}
	}
	if m.acquired.key == "" {
		return m.result
	}
	sess, err := s.liveSession(m.acquired.session)
	if err != nil {
		s.refuse(r, err)
		return r
	}
	switch l := s.grantOf(m.acquired); {
	case l != nil && l.State != Revoked && (m.result.Queued || m.result.Token == l.Token):
		r.Token, r.SlotKey = l.Token, l.slotKey()
	case m.result.Queued && s.findWaiter(sess, m.acquired.key, m.acquired.holder) != nil:
		r.Queued = true
	default:
		s.refuse(r, Errorf(CodeStaleToken, "this acquire already succeeded, and its grant or its place in the queue has ended"))
		return r
	}
	s.acquired = m.acquired
	return r
}

// noteMembership records whether a node is a member. A removed node may still be running and
// rejoin, so it keeps its cached results and its session.
func (s *State) noteMembership(op *RecordMember) {
	var boot uint64
	if c, ok := s.clients.Get(op.NodeId); ok {
		boot = c.boot
	}
	switch op.Change {
	case MemberAdded, MemberPromoted:
		s.client(op.NodeId, boot).retired = 0
	case MemberRemoved:
		s.client(op.NodeId, boot).retired = s.cluster.revision
		s.trimNonMembers()
	}
}

// trimNonMembers drops the oldest records of nodes that are not members and have
// no session, beyond maxNonMembers.
func (s *State) trimNonMembers() {
	var idle []*client
	s.clients.Scan(func(_ string, c *client) bool {
		if c.retired != 0 {
			if _, live := s.nodeSession(c.nodeID); !live {
				idle = append(idle, c)
			}
		}
		return true
	})
	slices.SortStableFunc(idle, func(a, b *client) int { return cmp.Compare(a.retired, b.retired) })
	for _, c := range idle[:max(0, len(idle)-maxNonMembers)] {
		s.clients.Delete(c.nodeID)
	}
}

// retireClient handles the removal of a member below state version 5. It drops the node's
// cached results but raises the low-water mark, so that duplicates are still refused.
func (s *State) retireClient(nodeID string) {
	c, ok := s.clients.Get(nodeID)
	if !ok {
		return
	}
	c = s.client(nodeID, c.boot)
	if n := len(c.results); n > 0 {
		c.lowWater = max(c.lowWater, c.results[n-1].seq+1)
		c.results = nil
	}
	c.retired = s.cluster.revision
	retired, oldest := 0, (*client)(nil)
	s.clients.Scan(func(_ string, c *client) bool {
		if c.retired != 0 {
			retired++
			if oldest == nil || c.retired < oldest.retired {
				oldest = c
			}
		}
		return true
	})
	if retired > maxRetiredClients {
		s.clients.Delete(oldest.nodeID)
	}
}
