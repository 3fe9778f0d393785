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

// Serve passes the requests that [App.Route] has for the key of l to handler, for as long as the
// lease is valid. Call it from the work that runs under l, and return its result.
//
// When l starts draining, Serve admits no further request, waits for those in flight and returns
// nil. Streams that would never finish are ended at once, so that their clients reconnect to the
// next owner: hijacked connections such as WebSockets, and responses to GET with the type
// text/event-stream.
//
// When ctx is done, the drain times out or the lease ends, Serve cancels the contexts of all
// requests, waits for them and returns the cause. A request whose handler then writes nothing gets
// status 502, and a response that had begun is aborted.
func Serve(ctx context.Context, l *Lease, handler http.Handler) error {
	return route.Serve(ctx, l, handler)
}

// RouteConfig configures [App.Route]. Zero fields use their defaults.
type RouteConfig struct {
	// Timeout is how long a request may wait for an owner. It does not limit the handler. The
	// default is 15 s, which covers the takeover after a crash with the default TTL.
	// Unless Timeout is set, a request waits only one second for a key that no replica declares.
	Timeout time.Duration
	// TLS configures the connections to service URLs with the scheme https.
	TLS *tls.Config
}

// Route returns a handler that passes each request to the owner of the lease that keyOf names,
// which serves it with [Serve]. keyOf must not read the body, and may be called more than once. If it
// returns "", the response is 404.
//
// A request for another replica is forwarded to that replica's MIW_SERVICE_URL with its original
// path, so every replica must mount Route alike. During a handover the request waits. If it finds
// no owner in time, no handler has seen it, and the response is 503 with Retry-After. If the owner
// fails after the request may have reached it, the response is 502. A request is never repeated.
//
// A forwarded request passes through the middleware of both replicas, and the handler gets it as the
// first one had it. If a middleware makes that impossible, for example by consuming the body, the
// response is 500 and names the cause. Middleware that must run once belongs in the handler of Serve.
//
// Keep the HTTP server running until Run has returned, and then shut it down gracefully. Streams of
// server-sent events that this replica forwards end when Run returns.
func (a *App) Route(keyOf func(*http.Request) string, options ...func(*RouteConfig)) http.Handler {
	var c RouteConfig
	err := usercode.Apply(&c, options)
	if keyOf == nil {
		err = errNilFunc
	} else if c.Timeout < 0 {
		err = fmt.Errorf("RouteConfig.Timeout is %v: it must be positive, or 0 for the default", c.Timeout)
	}
	if err != nil {
		a.declare(declaration{"route", "handler"}, func() error { return err })
		return http.NotFoundHandler()
	}
	return a.router.Handler(keyOf, c.Timeout, c.TLS)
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
// key is free, its lease is revoked, or the replicas disagree about the shard; see [Group.KeyFor]. The
// lease can move at any time, so the receiver of a message must check that its lease is still valid.
// If the keys of the group can change, the receiver must also check that KeyFor still maps the ID to that lease.
func (a *App) Owner(ctx context.Context, key string) (Owner, error) {
	err := a.awaitRun(ctx, key)
	if err == nil {
		err = a.svc.Cluster.Barrier(ctx)
	}
	if err != nil {
		return Owner{}, fmt.Errorf("find the owner of %q: %w", key, err)
	}
	if err := a.router.CheckKey(key); err != nil {
		return Owner{}, fmt.Errorf("find the owner of %q: %w: %w", key, ErrNoOwner, err)
	}
	l, s := route.Holder(a.svc.Cluster.View(), key)
	switch {
	case s == nil:
		return Owner{}, fmt.Errorf("find the owner of %q: %w", key, ErrNoOwner)
	case s.Client:
		return Owner{Token: l.Token}, nil
	}
	return Owner{NodeID: s.NodeID, URL: a.svc.Hook.ServiceURL(s), Token: l.Token, Local: s.InstanceID == a.svc.Cluster.InstanceID()}, nil
}
