// Package route passes HTTP requests to the replica that holds a lease.
//
// A replica sends a request at most once. If the receiver no longer holds the lease, it waits and
// forwards the request itself, so no body is replayed.
//
// A forwarded request passes through the middleware of both replicas. The receiver restores what
// forwarding has changed from a sealed envelope, so that a handler cannot tell the paths apart.
//
// Each hop carries the token of the grant that its sender saw, and the receiver forwards only to a
// later grant. That rules out loops, even if one replica's state is behind another's.
package route

import (
	"cmp"
	"context"
	cryptorand "crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/shared/attention"
)

const (
	// redialInterval is the time between two attempts to connect to an owner.
	redialInterval = 100 * time.Millisecond
	// defaultTimeout covers the takeover after a crash with the default TTL.
	defaultTimeout = 15 * time.Second
)

// Node is how a Router reaches the other replicas. *node.Node implements it, and documents the methods.
type Node interface {
	ReadyErr() error
	MemberErr() error
	ServiceURL(*fsm.Session) string
	Dial(ctx context.Context, addr string) (net.Conn, error)
	Call(ctx context.Context, s *fsm.Session, body []byte) (reply []byte, err error)
	HandleCalls(func(body []byte) (reply []byte))
}

// Router routes the requests of one replica. It is safe for concurrent use.
type Router struct {
	c    coord.Cluster
	node Node
	log  *slog.Logger

	key     string      // see status
	began   time.Time   // see status
	reached atomic.Bool // see status
	uploads sync.Map    // ID → *receivedBody
	held    heldEnvelopes

	stopped context.Context // cancelled when the replica no longer follows the cluster
	stop    context.CancelFunc
	servers sync.Map           // lease key → *server
	serving syncutil.Broadcast // a server was added
	groups  groups

	mu       sync.Mutex
	peers    map[string]*peer     // by session ID
	warnedAt map[string]time.Time // by message
	refused  attention.Finding    // the last request that got a 503 although its key had an owner

	reportOnce, urlOnce sync.Once
}

// New returns a Router on a node. c is that node, or a wrapper of it.
func New(c coord.Cluster, node Node, log *slog.Logger) *Router {
	r := &Router{c: c, node: node, log: log, key: cryptorand.Text(), began: time.Now(), peers: map[string]*peer{}, warnedAt: map[string]time.Time{}}
	r.stopped, r.stop = context.WithCancel(context.Background())
	return r
}

// Stop tells the Router that its node has stopped. It then leaves it to other replicas to find an
// owner that it does not know.
func (r *Router) Stop() { r.stop() }

type routerKey struct{}

// NewContext returns a context whose leases can be passed to [Serve].
func (r *Router) NewContext(ctx context.Context) context.Context {
	return context.WithValue(ctx, routerKey{}, r)
}

// Holder returns the lease of key and its session, or nils if it is free, revoked or barred.
func Holder(v *fsm.View, key string) (*fsm.Lease, *fsm.Session) {
	if l, ok := v.Lease(key); ok && (l.State == fsm.Held || l.State == fsm.Transferring) {
		s, _ := v.Session(l.SessionID)
		return l, v.ReplicaSession(s)
	}
	return nil, nil
}

// Config is miwnode.RouteConfig, which documents the fields.
type Config struct {
	Timeout       time.Duration // 0 means defaultTimeout, or unknownGrace for an undeclared key
	TLS           *tls.Config
	WrapTransport func(http.RoundTripper) http.RoundTripper
}

// Handler returns a handler that routes each request by the result of nameOf, which is an ID of g, or a
// lease key if g is nil.
func (r *Router) Handler(g *Group, nameOf func(*http.Request) string, config Config) http.Handler {
	f := newForwarder(r, config)
	return r.receiver(cmp.Or(config.Timeout, defaultTimeout), func(from hop, w http.ResponseWriter, req *http.Request) {
		c := &choice{group: g, nameOf: nameOf, awaitUnknown: config.Timeout > 0, timeout: timeoutOf(req.Header, time.Now())}
		if c.timeout.field != "" {
			req = withOwnHeader(req)
		}
		r.dispatch(f, c, from, w, req)
	})
}

func (r *Router) dispatch(f *forwarder, c *choice, from hop, w http.ResponseWriter, req *http.Request) {
	if r.choose(c, &from, w, req) && !r.serveLocally(c, w, req) {
		r.route(f, c, from, w, req)
	}
}

func (r *Router) serveLocally(c *choice, w http.ResponseWriter, req *http.Request) bool {
	c.timeout.update(req.Header, time.Now())
	s, ok := r.servers.Load(c.key)
	return ok && c.current() && s.(*server).serve(w, req)
}

// route waits until the request can be served here or sent to another replica.
func (r *Router) route(f *forwarder, c *choice, from hop, w http.ResponseWriter, req *http.Request) {
	key, deadline := c.key, time.Now().Add(from.wait)
	var changed <-chan struct{}
	var unknown unknownKey
	req = req.WithContext(req.Context()) // forward changes it
	defer finishUpload(w, req)
	for unreachable := false; ; {
		serving, stopped := r.serving.Wait(), r.stopped.Err() != nil
		if changed != nil && r.serveLocally(c, w, req) {
			return
		}
		if !c.current() {
			from.wait, from.token = time.Until(deadline), 0
			r.dispatch(f, c, from, w, req)
			return
		}
		v := r.c.View()
		to, err := r.owner(v, key, from)
		if stopped && (err != nil || unreachable) {
			to, err = r.relay(v, key, from)
		}
		var redial <-chan time.Time
		if err == nil {
			c.timeout.update(req.Header, time.Now())
			if err = f.forward(to, deadline, w, req); err == nil {
				return
			}
			unreachable, redial = true, time.After(redialInterval)
		}
		switch expired := !time.Now().Before(deadline); {
		case req.Context().Err() != nil:
			unavailable(w, req) // a middleware's timeout may have ended it, with the client still there
			return
		case expired && from.count == 0 && r.isUnknown(key):
			r.refuseUnknown(w, req, key)
			return
		case expired, errors.As(err, new(unroutable)):
			if !from.unverified {
				r.reportRefusal(v, key, err)
			}
			unavailable(w, req)
			return
		case from.count == 0 && !c.awaitUnknown && unknown.confirmed(req.Context(), r, key):
			r.refuseUnknown(w, req, key)
			return
		case changed == nil: // most requests never wait, and need no watch
			var unwatch func()
			changed, unwatch = r.c.Watch(fsm.LeaseTopic(key))
			defer unwatch()
			continue
		}
		var stopping <-chan struct{}
		if !stopped {
			stopping = r.stopped.Done()
		}
		select {
		case <-changed:
		case <-serving:
		case <-c.outdated:
		case <-redial:
		case <-stopping:
		case <-req.Context().Done():
		case <-time.After(min(time.Until(deadline), unknownGrace)):
		}
	}
}

// unroutable is a reason that waiting does not remove.
type unroutable string

func (e unroutable) Error() string { return string(e) }

// target is a replica to which a request is forwarded.
type target struct {
	key      string
	session  *fsm.Session
	url      string
	revision uint64 // at which the session was live
	hop      hop
}

// owner returns the other replica that holds key in v, or the reason why the request cannot go
// there now.
func (r *Router) owner(v *fsm.View, key string, from hop) (target, error) {
	l, s := Holder(v, key)
	switch {
	case s == nil:
		return target{}, errors.New("the key has no owner: " + cmp.Or(v.Cluster().GrantBarReason, "see miwnode status, and check that a replica declares it"))
	case l.State == fsm.Transferring:
		return target{}, errors.New("the key is moving, and its owner has not released it")
	case s.InstanceID == r.c.InstanceID():
		return target{}, errors.New("this replica holds the key, but its work is not in Serve or is draining")
	case l.Token <= from.token:
		return target{}, fmt.Errorf("a request for node %s has arrived at this replica: check that each replica has an MIW_SERVICE_URL of its own", s.NodeID)
	case from.count >= maxHops:
		return target{}, errTooManyHops
	case s.Client:
		return target{}, unroutable("a client holds the key, and requests go only to replicas")
	}
	url := r.node.ServiceURL(s)
	switch {
	case url == "" && s.Draining():
		return target{}, errors.New("the owner is draining, and has no service URL")
	case url == "":
		return target{}, unroutable("the owner, node " + s.NodeID + ", has no service URL: set MIW_SERVICE_URL on every replica")
	}
	return target{key, s, url, v.Revision(), from.next(l.Token)}, nil
}

// relay returns any other replica. v is the last state of a stopped node, so only another replica
// can learn of the next owner.
func (r *Router) relay(v *fsm.View, key string, from hop) (target, error) {
	next := from.next(max(from.token, v.LastToken()))
	if l, s := Holder(v, key); s != nil && s.InstanceID != r.c.InstanceID() {
		next.token = max(from.token, l.Token-1) // that owner may only be out of this replica's reach
	}
	var others []target
	for s := range v.Instances() {
		if url := r.node.ServiceURL(s); url != "" && !s.Draining() && s.InstanceID != r.c.InstanceID() {
			others = append(others, target{key, s, url, v.Revision(), next})
		}
	}
	switch {
	case len(others) == 0:
		return target{}, unroutable("this replica has stopped, and knows no other")
	case from.count >= maxHops:
		return target{}, errTooManyHops
	}
	return others[rand.IntN(len(others))], nil
}
