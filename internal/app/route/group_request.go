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
	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// This file applies the agreements of the groups to requests.

var (
	errShardsChanged = cancelcause.New("the shards of the group are changing")
	errIDMoved       = errors.New("SetKeys has moved the ID since another replica chose this key: use Group.ByHash on every replica")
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

// CheckKey returns an error if another shard may be serving an ID that the program has mapped to key.
func (r *Router) CheckKey(key string) error {
	g := r.groups.of(key)
	if g == nil {
		return nil
	}
	return g.latest().check(mapping{Key: key})
}

// CheckID returns the lease key of id, or an error if it has none or another shard may be serving it.
func (g *Group) CheckID(id string) (key string, err error) {
	a := g.latest()
	m := a.mapID(id)
	if m.Key == "" {
		return "", errors.New("this replica declares no keys")
	}
	return m.Key, a.check(m)
}

// latest returns an agreement that reflects the local state, which Run may have yet to see.
func (g *Group) latest() *agreement {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.receivesIDs.Load() {
		g.update()
	}
	return g.agreement.Load()
}

// choice is the key of a request.
type choice struct {
	group    *Group                     // nil if the program names the key
	nameOf   func(*http.Request) string // returns an ID of group, or else the key
	key      string
	outdated <-chan struct{} // closed when the key must be chosen again

	awaitUnknown bool // the request waits its whole timeout for the key to be declared
	timeout      callTimeout
}

// identify returns the mapping of a request, and the agreement of its group, or nil if it has no group.
// earlier is the mapping that the same request had before, on this replica or on the one that forwarded it.
func (r *Router) identify(c *choice, earlier mapping, req *http.Request) (mapping, *agreement) {
	name := c.nameOf(req)
	if name != "" && c.group != nil {
		a := c.group.agreement.Load()
		return a.mapID(name), a
	}
	m, g := mapping{Key: name}, r.groups.of(name)
	if g == nil {
		return m, nil
	}
	// A middleware may pass the key on. But if this replica routes by name, the same key is a coincidence.
	if earlier.HasID && earlier.Key == name && !g.onlyNamed() {
		g.markReceivesIDs()
		m = earlier
	}
	return m, g.agreement.Load()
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
		m, a := r.identify(c, from.mapping, req)
		if c.key = m.Key; c.key == "" {
			if g := r.groups.of(from.mapping.Key); g != nil && !g.onlyNamed() && g.agreement.Load().moved(from.mapping) {
				unavailable(w, req) // the ID had a key, which this replica has since dropped
			} else {
				refuse(w, req, http.StatusNotFound, "404 page not found")
			}
			return false
		}
		if a == nil {
			return true
		}
		if from.mapping.Key != "" && from.mapping.Key != m.Key {
			renamed, routedOtherwise := r.groups.of(from.mapping.Key) == nil, from.mapping.HasID != m.HasID
			if renamed || routedOtherwise {
				from.token = 0 // it is that of the key that the sender has chosen
			}
		}
		from.mapping = m
		err := a.check(m)
		switch {
		case a.resharded != nil: // only an operator can end that, so waiting is useless
			from.wait = 0
		case err != nil:
		case c.group != nil || !a.moved(m): // only an earlier mapping can be out of date
			return true
		case c.current(): // otherwise the keys have changed during nameOf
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
			unavailable(w, req)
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
func (r *Router) serveShard(ctx context.Context, l *coord.Lease, handler http.Handler, progress *stall.Server) (err error) {
	g := r.groups.of(l.Key())
	if g == nil {
		return r.serve(ctx, l, handler, progress, retirement{})
	}
	var successors sync.WaitGroup
	var run func()
	run = func() {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		due := g.addServer()
		defer g.removeServer(due)
		var timeout *time.Timer
		result := r.serve(ctx, l, handler, progress, retirement{due, func() {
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
