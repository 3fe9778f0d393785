package miwnode

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http"
	"time"

	"github.com/miwnode/miwnode/internal/app/route"
	"github.com/miwnode/miwnode/internal/base/usercode"
)

// Serve passes the requests that [Router.Route] or [App.Route] has for the key of l to handler, for as
// long as the lease is valid. Call it from the work that runs under l, and return its result.
//
// When l starts draining, Serve admits no further request, waits for those in flight and returns
// nil. Streams that would never finish are ended at once, so that their clients reconnect to the
// next owner: hijacked connections such as WebSockets, responses to GET with the type
// text/event-stream, and the streams of gRPC and Connect.
//
// If Serve is all that a run does, waiting for a request counts as a heartbeat, and so does the end of
// one. To run a loop beside it, use [coord.Lease.Go]. That loop must send the heartbeats.
//
// When ctx is done, the drain times out or the lease ends, Serve cancels the contexts of all
// requests, waits for them and returns the cause. A request whose handler then writes nothing gets
// status 502, and a response that had begun is aborted.
func Serve(ctx context.Context, l *Lease, handler http.Handler) error {
	return route.Serve(ctx, l, handler)
}

// RouteConfig configures [Router.Route] and [App.Route]. Zero fields use their defaults.
type RouteConfig struct {
	// Timeout is how long a request may wait for an owner. It does not limit the handler. The
	// default is 15 s, which covers the takeover after a crash with the default TTL.
	// Unless Timeout is set, a request waits only one second for a key that no replica declares.
	Timeout time.Duration
	// TLS configures the connections to service URLs with the scheme https.
	TLS *tls.Config
	// WrapTransport wraps the transport of all requests that this replica forwards, for example to trace
	// them. Route calls it once. The context of each request has the values of the incoming request's.
	// The wrapper may add header fields and derive a context. It must not send a request twice.
	WrapTransport func(http.RoundTripper) http.RoundTripper
}

// Route returns a handler that passes each request to the owner of the lease that keyOf names,
// which serves it with [Serve]. keyOf must not read the body, and may be called more than once. If it
// returns "", the response is 404. For the keys of a group, use [Group.ByKey] or [Group.ByHash].
//
// A request for another replica is forwarded to that replica's MIW_SERVICE_URL with its original
// path, so every replica must mount Route alike. During a handover the request waits. If it finds
// no owner in time, no handler has seen it, and the response is 503 with Retry-After. If the owner
// fails after the request may have reached it, the response is 502. A request is never repeated.
// A caller of gRPC gets NotFound or Unavailable instead. For gRPC, the server at MIW_SERVICE_URL must
// accept HTTP/2.
//
// A forwarded request passes through the middleware of both replicas, and the handler gets it as the
// first one had it. If a middleware makes that impossible, for example by consuming the body, the
// response is 500 and names the cause. Middleware that must run once belongs in the handler of Serve.
//
// Keep the HTTP server running until Run has returned, and then shut it down gracefully. Streams of
// server-sent events that this replica forwards end when Run returns.
func (a *App) Route(keyOf func(*http.Request) string, options ...func(*RouteConfig)) http.Handler {
	return a.route(nil, keyOf, options)
}

// route returns a handler for the IDs of g, or for lease keys if g is nil.
func (a *App) route(g *route.Group, nameOf func(*http.Request) string, options []func(*RouteConfig)) http.Handler {
	c := a.routeDefaults
	err := usercode.Apply(&c, options)
	if nameOf == nil {
		err = errNilFunc
	} else if c.Timeout < 0 {
		err = fmt.Errorf("RouteConfig.Timeout is %v: it must be positive, or 0 for the default", c.Timeout)
	}
	if err != nil {
		a.declare(declaration{"route", "handler"}, func() error { return err })
		return http.NotFoundHandler()
	}
	return a.router.Handler(g, nameOf, route.Config(c))
}

// Owner describes the holder of a lease.
type Owner struct {
	// NodeID identifies the replica. It is "" if a client holds the lease.
	NodeID string
	// URL is the MIW_SERVICE_URL of the replica, with its host filled in. It is "" if the replica
	// has none, or if a client holds the lease.
	URL string
	// Token is the fencing token of the lease.
	Token uint64
	// Local reports whether the owner is this replica.
	Local bool
}

// Owner returns the current owner of a key, for protocols that [App.Route] cannot forward. It asks
// the leader, and so waits for Run and a quorum until ctx is done. It returns [ErrNoOwner] if the
// key is free, its lease is revoked, or the replicas disagree about the shard. The lease can move at
// any time, so the receiver of a message must check that its lease is still valid. For the keys of a group,
// use [Group.ByKey] or [Group.ByHash].
func (a *App) Owner(ctx context.Context, key string) (Owner, error) {
	owner, err := a.owner(ctx, key, func() (string, error) { return key, a.router.CheckKey(key) })
	if err != nil {
		return Owner{}, fmt.Errorf("find the owner of %q: %w", key, err)
	}
	return owner, nil
}

// owner calls resolve once the local state is up to date, and returns the owner of its key. name is for the log.
func (a *App) owner(ctx context.Context, name string, resolve func() (key string, err error)) (Owner, error) {
	if err := a.awaitRun(ctx, name); err != nil {
		return Owner{}, err
	}
	if err := a.svc.Cluster.Barrier(ctx); err != nil {
		return Owner{}, err
	}
	key, err := resolve()
	if err != nil {
		return Owner{}, fmt.Errorf("%w: %w", ErrNoOwner, err)
	}
	l, s := route.Holder(a.svc.Cluster.View(), key)
	switch {
	case s == nil:
		return Owner{}, ErrNoOwner
	case s.Client:
		return Owner{Token: l.Token}, nil
	}
	return Owner{NodeID: s.NodeID, URL: a.svc.Node.ServiceURL(s), Token: l.Token, Local: s.InstanceID == a.svc.Cluster.InstanceID()}, nil
}
