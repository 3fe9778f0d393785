package downtime

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

const (
	// maxShared limits the activities in one response. Each has a random selection of them.
	maxShared = 1024
	// pruneInterval is how often the activities of ended sessions are dropped.
	pruneInterval = 30 * time.Second
)

// client is what is known about a client's session. Its work is taken to run from the grant for
// as long as it renews the session regularly. After a longer silence it may have lost its trust
// in the lease and stopped, so the keep-alive that ends the silence is no sign of work.
type client struct {
	at    *fsmpb.Instant // when it was last known to work; may be nil
	holds bool           // it holds a lease
	// The other fields are set while this node leads.
	term    uint64
	heard   time.Duration // arrival of its last keep-alive in term
	regular bool          // that keep-alive did not end a silence
}

// recent reports whether the leader of term heard from c within half of its TTL.
func (c *client) recent(term uint64, now, ttl time.Duration) bool {
	return c.term == term && now-c.heard <= ttl/2
}

// Serve marks this node as the leader of term until ctx is done.
func (r *Recorder) Serve(ctx context.Context, term uint64) error {
	r.mu.Lock()
	r.term = term
	r.mu.Unlock()
	<-ctx.Done()
	r.mu.Lock()
	r.term = 0
	r.mu.Unlock()
	return nil
}

// Prepare adds this node's activity to a keep-alive request that is about to be sent, and asks
// for the other holders' if this node may become the leader.
func (r *Recorder) Prepare(q *nodepb.KeepAliveRequest) {
	r.mu.Lock()
	now := r.clock.Boot()
	due := now >= r.shareAt
	if due {
		r.shareAt = now + r.interval
	}
	r.mu.Unlock()
	if !due {
		return
	}
	paused := r.paused() > 0
	q.WantActivities = r.lead.Leader() != r.self.NodeID && slices.Contains(r.lead.Voters(), r.self.NodeID)
	r.mu.Lock()
	defer r.mu.Unlock()
	if !paused {
		r.alive = now
	}
	if q.Activity = r.ownActivity(); q.Activity != nil {
		select {
		case r.save <- q.Activity:
		default: // the disk is slow; an older activity is still true
		}
	}
	if now >= r.pruneAt {
		r.pruneAt = now + pruneInterval
		maps.DeleteFunc(r.nodes, func(id string, _ *nodepb.Activity) bool { _, live := r.view.Instance(id); return !live })
		maps.DeleteFunc(r.clients, func(id string, _ *client) bool { _, live := r.view.Session(id); return !live })
	}
}

// Handle processes, on the leader, a keep-alive request that it has confirmed, and adds to the
// response.
func (r *Recorder) Handle(term uint64, view *fsm.View, q *nodepb.KeepAliveRequest, arrived time.Duration, reply *nodepb.KeepAliveReply) {
	r.mu.Lock()
	defer r.mu.Unlock()
	reply.Clock = r.shared.lead(arrived)
	if q.Activity != nil {
		r.learnNode(q.Activity)
	}
	at := r.shared.before(arrived)
	for _, id := range q.SessionIds {
		if s, live := view.Session(id); live && s.Client {
			r.renewed(s, term, arrived, at)
		}
	}
	if !q.WantActivities {
		return
	}
	for _, a := range r.nodes {
		if len(reply.Activities) < maxShared {
			reply.Activities = append(reply.Activities, a)
		}
	}
	for id, c := range r.clients {
		if len(reply.Activities) == maxShared {
			break
		}
		if c.holds && c.at != nil {
			reply.Activities = append(reply.Activities, &nodepb.Activity{Holder: id, At: c.at})
		}
	}
}

// HandleReply processes the response to a keep-alive request that was sent at the given instant.
func (r *Recorder) HandleReply(reply *nodepb.KeepAliveReply, sent time.Duration) {
	view := r.machine.View()
	r.mu.Lock()
	defer r.mu.Unlock()
	if reply.GetClock().GetClock() == 0 {
		return
	}
	if r.term == 0 {
		r.shared.follow(reply.Clock, sent)
	}
	for _, a := range reply.Activities {
		if s, ok := view.Session(a.Holder); !ok {
			r.learnNode(a)
		} else if c := r.client(s); supersedes(a.At, c.at) {
			c.at, c.holds = a.At, true
		}
	}
	if len(r.unsent)+len(r.idle) > 0 {
		r.notify() // they may have waited for the clock, the state version or a snapshot
	}
}

func (r *Recorder) learnNode(a *nodepb.Activity) {
	if a.At.GetClock() != 0 && supersedes(a.At, r.nodes[a.Holder].GetAt()) {
		r.nodes[a.Holder] = a
	}
}

func (r *Recorder) client(s *fsm.Session) *client {
	c := r.clients[s.ID]
	if c == nil {
		c = &client{}
		r.clients[s.ID] = c
	}
	return c
}

// renewed notes a client's keep-alive; at is its arrival on the shared clock. r.mu must be held.
func (r *Recorder) renewed(s *fsm.Session, term uint64, arrived time.Duration, at *fsmpb.Instant) {
	c := r.client(s)
	c.regular = c.recent(term, arrived, s.TTL)
	switch {
	case c.regular:
		c.at = at
	case c.term == term: // it has kept renewing since the previous one
		c.at = r.shared.before(c.heard)
	}
	c.term, c.heard, c.holds = term, arrived, s.LeaseCount() > 0
}

// Applied records what an entry implies for the work of other holders. It is called on the apply
// goroutine.
func (r *Recorder) Applied(o *fsm.Outcome) {
	view := r.machine.View()
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.clock.Boot()
	for _, e := range o.Events {
		switch {
		case e.Type == fsm.EventLeaseEnded && e.Who.InstanceID == r.self.InstanceID:
			r.notify()
		case e.Type == fsm.EventLeaseEnded:
			r.leaseEnded(e, now)
		case r.term == 0, e.Type != fsm.EventLeaseGranted && e.Type != fsm.EventLeaseRevoked:
		default:
			if _, s := holderOf(view, e); s != nil && s.Client {
				r.clientLeaseChanged(e, s, now)
			}
		}
	}
	r.view = view
}

// holderOf returns the lease that e is about, and its session, or nil if view lacks them.
func holderOf(view *fsm.View, e *fsm.Event) (*fsm.Lease, *fsm.Session) {
	l, ok := view.Lease(e.Key)
	if !ok || l.Token != e.Token {
		return nil, nil
	}
	s, _ := view.Session(l.SessionID)
	return l, s
}

// clientLeaseChanged handles, on the leader, a grant to a client or its revocation. After a
// revocation, keep-alives are no sign of work under that lease.
func (r *Recorder) clientLeaseChanged(e *fsm.Event, s *fsm.Session, now time.Duration) {
	c := r.client(s)
	if e.Type == fsm.EventLeaseRevoked {
		r.addBound(e.Key, e.Token, 0, &nodepb.Activity{At: c.at})
		return
	}
	if c.term == 0 && s.LeaseCount() == 1 { // it has not renewed yet, and has no other work
		*c = client{at: r.shared.before(now), term: r.term, heard: now, regular: true}
	}
	c.holds = true
	r.add(e.Key, e.Token, &fsmpb.RunTimes{Started: r.shared.start(now), Assumed: true})
}

// leaseEnded records the stop for a holder that will not. Every voter does so for a dead one,
// because the leader may have restarted and know less than the others.
func (r *Recorder) leaseEnded(e *fsm.Event, now time.Duration) {
	died := e.EndReason.Died()
	if !died && r.term == 0 {
		return
	}
	l, s := holderOf(r.view, e)
	switch {
	case s == nil:
	case !s.Client:
		if died || e.EndReason == fsm.EndRevoked || e.EndReason == fsm.EndClosed {
			r.addBound(e.Key, e.Token, e.ID.Revision, r.nodes[s.InstanceID])
		}
	case l.State != fsm.Revoked:
		c := r.client(s)
		if !died && c.regular && c.recent(r.term, now, s.TTL) {
			r.add(e.Key, e.Token, &fsmpb.RunTimes{Stopped: r.shared.stop(now)})
		} else {
			r.addBound(e.Key, e.Token, 0, &nodepb.Activity{At: c.at})
		}
	}
}

// addBound queues when the work under a grant last ran according to a, if a says. ended is the
// revision at which a node's grant ended, or 0. r.mu must be held.
func (r *Recorder) addBound(key string, token, ended uint64, a *nodepb.Activity) {
	at := a.GetAt()
	if at == nil {
		return
	}
	if g := idleGrant(a, token); g != nil {
		at = &fsmpb.Instant{Clock: at.Clock, Ns: at.Ns - g.IdleNs, Wall: at.Wall - g.IdleNs}
	} else if ended != 0 && ended <= a.Revision {
		return // the node has reported the stop and forgotten the grant
	}
	r.add(key, token, &fsmpb.RunTimes{Stopped: at, Bound: true})
}

func idleGrant(a *nodepb.Activity, token uint64) *nodepb.IdleGrant {
	if i := slices.IndexFunc(a.Idle, func(g *nodepb.IdleGrant) bool { return g.Token == token }); i >= 0 {
		return a.Idle[i]
	}
	return nil
}
