package route

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// This file talks to other replicas over the cluster's own connections, which identify both ends.

// statusLifetime is how long a peer counts as running after it has responded. A sidecar may keep
// connections open when the process behind it has died.
const statusLifetime = 250 * time.Millisecond

var errOwnerDied = errors.New("the owner's session has expired")

// query asks a replica for its status. The JSON of both is part of the protocol between releases.
type query struct {
	Upload  string       `json:",omitzero"` // the ID of a request body that has failed
	Failure *bodyFailure `json:",omitzero"`
	Hold    string       `json:",omitzero"` // a sealed envelope whose request is in flight
	Release string       `json:",omitzero"` // the ID of one that no longer is
	Group   string       `json:",omitzero"` // asks for status.Keys
}

// status is zero for a replica that has no router.
type status struct {
	Key      string        // seals the envelopes for it
	Uptime   time.Duration // dates them
	Reached  bool          // a forwarded request has arrived, so its service URL is right
	Recorded bool          // it has taken query.Failure
	Keys     []string      `json:",omitzero"` // names the sets of keys under which it may be serving query.Group

	at time.Time
}

// peer is the session of another replica.
type peer struct {
	// alive is cancelled if the session ends other than by a graceful stop, so that no request waits
	// for a frozen host. A replica that stops gracefully still completes its requests.
	alive   context.Context
	session *fsm.Session
	status  atomic.Pointer[status]

	mu   sync.Mutex
	last *statusCall
}

type statusCall struct {
	began time.Time
	done  chan struct{}
	err   error
}

// refresh returns a status that p has had at or after a time. All callers share one call in flight.
func (r *Router) refresh(ctx context.Context, p *peer, since time.Time) (*status, error) {
	for {
		p.mu.Lock()
		c := p.last
		if c == nil || syncutil.IsClosed(c.done) && (c.err != nil || !c.began.After(since)) {
			c = &statusCall{began: time.Now(), done: make(chan struct{})}
			p.last = c
			go func() {
				defer close(c.done)
				var st *status
				if st, c.err = r.ask(p.alive, p.session, query{}); c.err == nil {
					p.status.Store(st)
				}
			}()
		}
		p.mu.Unlock()
		select {
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-c.done:
			if c.err != nil || !c.began.Before(since) {
				return p.status.Load(), c.err
			}
		}
	}
}

// ask returns the current status of a replica. It fails unless the process of the session responds.
func (r *Router) ask(ctx context.Context, s *fsm.Session, q query) (*status, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	body, _ := json.Marshal(q) // it cannot fail
	reply, err := r.node.Call(ctx, s, body)
	st := &status{at: time.Now()}
	if err == nil && len(reply) > 0 {
		err = json.Unmarshal(reply, st)
	}
	if err != nil {
		return nil, fmt.Errorf("the node does not respond on its cluster address: %w", err)
	}
	return st, nil
}

// answer is the other end of ask.
func (r *Router) answer(body []byte) []byte {
	st := status{Key: r.key, Uptime: time.Since(r.began), Reached: r.reached.Load()}
	var q query
	if json.Unmarshal(body, &q) == nil {
		if q.Hold != "" {
			r.held.add(q.Hold)
		}
		r.held.remove(q.Release)
		if g, ok := r.groups.byName.Load(q.Group); ok {
			st.Keys = g.(*Group).keysInUse()
		}
		if b, ok := r.uploads.Load(q.Upload); ok {
			b.(*receivedBody).failure.Store(q.Failure)
			st.Recorded = true
		}
	}
	reply, _ := json.Marshal(st) // it cannot fail
	return reply
}

func (r *Router) peerOf(to target) *peer {
	r.mu.Lock()
	defer r.mu.Unlock()
	id := to.session.ID
	if p, ok := r.peers[id]; ok {
		return p
	}
	alive, cancel := context.WithCancel(context.Background())
	r.peers[id] = &peer{alive: alive, session: to.session}
	go func() {
		if r.awaitEnd(to.session, to.revision).Died() {
			cancel()
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.peers, id)
	}()
	return r.peers[id]
}

// awaitEnd returns why a session that was live at a revision has ended. It returns 0 if the Router
// stops first. Its watch also makes a learner get the changes of the session's leases at once.
func (r *Router) awaitEnd(s *fsm.Session, revision uint64) fsm.EndReason {
	changed, unwatch := r.c.Watch(fsm.SessionTopic(s.ID))
	defer unwatch()
	for {
		v := r.c.View()
		if _, live := v.Session(s.ID); !live {
			events, _ := v.Events(fsm.AfterRevision(revision))
			for e := range events {
				if e.Type == fsm.EventInstanceLeft && e.Who.InstanceID == s.InstanceID {
					return e.EndReason
				}
			}
			return fsm.EndExpired // the event is no longer kept
		}
		revision = v.Revision()
		select {
		case <-changed:
		case <-r.stopped.Done():
			return 0
		}
	}
}
