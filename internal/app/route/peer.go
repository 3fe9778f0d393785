package route

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/fsm"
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
}

// status is zero for a replica of release 0.3.0.
type status struct {
	Key      string // signs the envelopes for it
	Reached  bool   // a forwarded request has arrived, so its service URL is right
	Recorded bool   // it has taken query.Failure

	at time.Time
}

// peer is the session of another replica.
type peer struct {
	// alive is cancelled if the session ends other than by a graceful stop, so that no request waits
	// for a frozen host. A replica that stops gracefully still completes its requests.
	alive  context.Context
	status atomic.Pointer[status]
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
	st := status{Key: r.key, Reached: r.reached.Load()}
	var q query
	if json.Unmarshal(body, &q) == nil {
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
	r.peers[id] = &peer{alive: alive}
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
