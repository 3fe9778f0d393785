package miwnode

import (
	"context"
	"fmt"
	"net/http"

	"github.com/miwnode/miwnode/fsm"
)

// Router finds the key of a group that serves an ID. Get one from [Group.ByKey] or [Group.ByHash]. It is
// safe for concurrent use.
type Router struct {
	group  *Group
	hashed bool
}

// ByKey returns a Router for which an ID is one of the group's keys, as with a key for each tenant.
// The keys can change at any time, and any replica may declare the key.
func (g *Group) ByKey() *Router {
	g.keys.MarkNamed()
	return &Router{group: g}
}

// ByHash returns a Router that maps any ID, such as that of a user or a chat room, to one of the group's
// keys, as [Group.ShardKey] does. The keys are then shards, and no ID is served by two at once: while replicas
// declare different shards, requests for the IDs that would move wait or get 503.
//
// The state of an ID does not move with it. If the group has checkpoints, [Group.SetKeys] therefore refuses
// other shards. A replica that starts with others serves none of the group, and fails its probes.
// Call ByHash before Run, so that this halts a rollout at its first replica.
func (g *Group) ByHash() *Router {
	g.keys.MarkHashed()
	return &Router{group: g, hashed: true}
}

// Route is like [App.Route], but passes each request to the owner of the ID that idOf returns. The
// response is 404 if the ID is "", or if it is hashed and this replica declares no keys.
//
// To choose among several groups, make a handler for each, and call one of them from your own.
func (r *Router) Route(idOf func(*http.Request) string, options ...func(*RouteConfig)) http.Handler {
	g := r.group
	if r.hashed || idOf == nil {
		return g.app.route(g.keys, idOf, options)
	}
	return g.app.route(nil, func(req *http.Request) string { return r.leaseKey(idOf(req)) }, options)
}

// Owner is like [App.Owner], for the key of an ID.
//
// For a hashed ID, it also returns [ErrNoOwner] if this replica declares no keys, or if replicas declare
// different keys and the ID would move. If the keys can change, the receiver of a message must also check
// that [Group.ShardKey] still maps the ID to its lease.
func (r *Router) Owner(ctx context.Context, id string) (Owner, error) {
	g := r.group
	owner, err := g.app.owner(ctx, g.name, func() (string, error) {
		if r.hashed {
			return g.keys.CheckID(id)
		}
		key := r.leaseKey(id)
		return key, g.app.router.CheckKey(key)
	})
	if err != nil {
		return Owner{}, fmt.Errorf("find the owner of ID %q in group %q: %w", id, g.name, err)
	}
	return owner, nil
}

// leaseKey returns the lease key of one of the group's keys, or "" for "".
func (r *Router) leaseKey(key string) string {
	if key == "" {
		return ""
	}
	return fsm.WorkloadKey(r.group.name, key)
}
