package route

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/base/cancelcause"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// This file applies the agreements of the groups to requests.

var (
	errShardsChanged = cancelcause.New("the shards of the group are changing")
	errIDMoved       = errors.New("SetKeys has moved the ID since KeyFor returned this key: call KeyFor in the function that you pass to Route")
	errStoredKey     = errors.New("SetKeys has moved the ID: call KeyFor for each request, or store a strings.Clone of the key if the ID must stay on its shard")
)

// groups holds the Groups of a Router.
type groups struct {
	byName   sync.Map                      // of *Group
	outdated atomic.Pointer[chan struct{}] // closed and replaced when an agreement changes
}

// of returns the Group that a lease key belongs to, or nil.
func (gs *groups) of(key string) *Group {
	if name, _, ok := strings.Cut(key, "/"); ok {
		if g, ok := gs.byName.Load(name); ok {
			return g.(*Group)
		}
	}
	return nil
}

// next returns a channel that the next call of invalidate closes. It takes no lock.
func (gs *groups) next() <-chan struct{} {
	if gs.outdated.Load() == nil {
		gs.outdated.CompareAndSwap(nil, new(make(chan struct{})))
	}
	return *gs.outdated.Load()
}

func (gs *groups) invalidate() {
	if c := gs.outdated.Swap(new(make(chan struct{}))); c != nil {
		close(*c)
	}
}

// CheckKey returns an error if another shard may be serving the ID that was mapped to key.
func (r *Router) CheckKey(key string) error {
	g := r.groups.of(key)
	if g == nil {
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.hashed {
		g.update()
	}
	m := mapping{Key: key}
	if o, ok := originOf(key); ok {
		m = o.mapping(key)
	}
	return g.agreement.Load().check(m)
}

// identify returns the mapping of a request that has chosen a key. earlier is the mapping that the same
// request had before, on this replica or on the one that forwarded it.
//
// The ID is checked only for the first request that uses a result of KeyFor. Later requests treat the result
// as a literal key, because a program may store it to keep the ID on its shard.
func (g *Group) identify(c *choice, earlier mapping) mapping {
	key := c.key
	switch o, ok := originOf(key); {
	case ok && o.markRouted():
		c.marked = o
		return o.mapping(key)
	case earlier.HasID && earlier.Key == key:
		g.markHashed()
		return earlier
	case ok && g.agreement.Load().moved(o.mapping(key)):
		g.r.warn("a stored key sends an ID to its former shard", key, errStoredKey)
	}
	return mapping{Key: key}
}

// choice is the key of a request.
type choice struct {
	keyOf    func(*http.Request) string
	key      string
	outdated <-chan struct{} // closed when the key must be chosen again
	marked   origin          // of the last key that this request was the first to use, or zero

	awaitUnknown bool // the request waits its whole timeout for the key to be declared
}

// allowRetry keeps the key of a refused request marked as unused until the request's context ends. If a
// middleware retries with the same key, its ID is then checked again.
func (c *choice) allowRetry(w http.ResponseWriter, req *http.Request) {
	o, ctx := c.marked, req.Context()
	if o.block != nil && w.Header()["Retry-After"] != nil && ctx.Done() != nil && ctx.Value(http.ServerContextKey) != nil {
		o.unmarkRouted()
		context.AfterFunc(ctx, func() { o.markRouted() })
	}
}

// current reports whether the request may be passed to a server that was looked up before the call.
func (c *choice) current() bool { return !syncutil.IsClosed(c.outdated) }

// choose sets the key of a request, and returns true unless it has responded.
//
// A request for a disputed ID waits, which choose deducts from from.wait. A disagreement that is older
// than that limit is unlikely to end soon, so later requests are refused at once.
func (r *Router) choose(c *choice, from *hop, w http.ResponseWriter, req *http.Request) bool {
	for {
		c.outdated = r.groups.next()
		if c.key = c.keyOf(req); c.key == "" {
			if g := r.groups.of(from.mapping.Key); g != nil && g.agreement.Load().moved(from.mapping) {
				unavailable(w) // the ID had a key, which this replica has since dropped
			} else {
				http.NotFound(w, req)
			}
			return false
		}
		g := r.groups.of(c.key)
		if g == nil {
			return true
		}
		if from.mapping.Key != "" && r.groups.of(from.mapping.Key) == nil {
			from.token = 0 // the sender has another name for the group, so the token is that of another key
		}
		from.mapping = g.identify(c, from.mapping)
		a := g.agreement.Load()
		err := a.check(from.mapping)
		switch {
		case err != nil:
		case !a.moved(from.mapping):
			return true
		case c.current(): // otherwise the keys have changed during keyOf
			err, from.wait = errIDMoved, 0
		}
		began := time.Now()
		select {
		case <-c.outdated:
		case <-req.Context().Done():
		case <-r.stopped.Done():
		case <-time.After(from.wait - began.Sub(a.since)):
		}
		if c.current() {
			r.warn("the shard of a request is in dispute; responding with 503", c.key, err)
			unavailable(w)
			return false
		}
		from.wait, from.token = from.wait-time.Since(began), 0 // the token may be that of another key
	}
}

// retirement tells a server to make way for another under the same lease.
type retirement struct {
	due     <-chan struct{}
	replace func() // starts the other
}

// serveShard runs the servers of a lease. When the shards change, a new server takes the new requests,
// while the previous one ends its streams and has the drain timeout to finish its requests.
func (r *Router) serveShard(ctx context.Context, l *coord.Lease, handler http.Handler) (err error) {
	g := r.groups.of(l.Key())
	if g == nil {
		return r.serve(ctx, l, handler, retirement{})
	}
	var successors sync.WaitGroup
	var run func()
	run = func() {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		due := g.addServer()
		defer g.removeServer(due)
		var timeout *time.Timer
		result := r.serve(ctx, l, handler, retirement{due, func() {
			timeout = time.AfterFunc(g.drainTimeout, func() { cancel(errShardsChanged) })
			r.servers.Delete(l.Key())
			successors.Go(run)
		}})
		if timeout == nil {
			err = result
		} else {
			timeout.Stop()
		}
	}
	run()
	successors.Wait()
	return cmp.Or(err, context.Cause(l.Context()), context.Cause(ctx)) // an earlier server may have ended last
}

// addServer counts a server, and returns a channel that is closed when it must retire.
func (g *Group) addServer() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.running || g.joinedIn(g.r.c.View()) != g.joined { // Run has yet to see the earlier members
		g.running = true
		g.update()
	}
	g.serving++
	return g.retire
}

func (g *Group) removeServer(retire <-chan struct{}) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if retire == g.retire {
		g.serving--
	} else if g.retiring--; g.retiring == 0 {
		g.update()
	}
}

// retireServers replaces the current servers. g.mu must be held.
func (g *Group) retireServers() {
	close(g.retire)
	g.retire, g.serving, g.retiring = make(chan struct{}), 0, g.retiring+g.serving
}
