// The tests of this file run in a bubble.

package miwnode_test

import (
	"context"
	"fmt"
	"net/http"
	"runtime"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/miwtest"
)

// deployDelayed deploys a counter whose middleware puts the key in a header. It then delays the request
// if the parameter "delay" is the index of its node.
func deployDelayed(t *testing.T, c *miwtest.Cluster, keys []string, keyOf func(*miwnode.Group, *http.Request) string) *counter {
	s := &counter{t: t, c: c}
	c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
		app := n.App()
		g := app.Group("counts", keys, s.serveShard)
		s.replicas[n.Index()].Store(&counterReplica{app, g})
		routed := app.Route(func(r *http.Request) string { return r.Header.Get("Shard") })
		n.Serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			r.Header.Set("Shard", keyOf(g, r))
			if r.FormValue("delay") == strconv.Itoa(n.Index()) {
				d, _ := time.ParseDuration(r.FormValue("by"))
				time.Sleep(d)
			}
			routed.ServeHTTP(w, r)
		}))
		return app.Run(ctx)
	})
	c.WaitOwner("counts/" + keys[0])
	time.Sleep(5 * time.Second)
	return s
}

// setKeys changes the keys of all replicas, one per second.
func (s *counter) setKeys(v counterVersion) {
	for i := range s.c.Len() {
		if err := s.replicas[i].Load().group.SetKeys(v.keys); err != nil {
			s.t.Error(err)
		}
		time.Sleep(time.Second)
	}
	runtime.GC() // what is known about a key must last as long as the key
}

// Every ID enters through every node, and is delayed on every node until each stage of the change.
func TestShards_DelayedRequestNeverReachesAFormerShard(t *testing.T) {
	t.Parallel()
	for name, versions := range map[string][]counterVersion{
		"grow":     {withShards(2), withShards(4)},
		"shrink":   {withShards(4), withShards(2)},
		"twice":    {withShards(2), withShards(5), withShards(3)},
		"and back": {withShards(2), withShards(4), withShards(2)},
		"names":    {{keys: []string{"a", "b"}}, {keys: []string{"b", "c"}}},
	} {
		for _, keepsHeader := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/keepsHeader=%v", name, keepsHeader), func(t *testing.T) {
				miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
					first, last := versions[0], versions[len(versions)-1]
					s := deployDelayed(t, c, first.keys, func(g *miwnode.Group, r *http.Request) string {
						if key := r.Header.Get("Shard"); key != "" && keepsHeader {
							return key
						}
						return g.KeyFor(r.FormValue("id"))
					})
					var requests sync.WaitGroup
					defer requests.Wait()
					for n := range 8 * c.Len() {
						id, entry := n/c.Len(), n%c.Len()
						time.Sleep(10 * time.Millisecond) // a connection beyond the listen backlog would start late
						for _, node := range []int{entry, c.Owner(first.shard(id))} {
							for by := 500 * time.Millisecond; by < 8*time.Second; by += time.Second {
								requests.Go(func() { s.get(entry, id, fmt.Sprintf("delay=%d&by=%v&for=900ms", node, by)) })
								requests.Go(func() { // serveShard reports an overlap with this one
									time.Sleep(by)
									s.get(entry, id, "for=900ms")
								})
							}
							requests.Go(func() {
								want := map[bool]string{true: "200", false: "503"}[first.shard(id) == last.shard(id)]
								if got := s.get(entry, id, fmt.Sprintf("delay=%d&by=45s&for=1s", node)); got != want {
									t.Errorf("ID %d through node %d, delayed on node %d: got %s, want %s", id, entry, node, got, want)
								}
							})
						}
					}
					time.Sleep(time.Second)
					for _, v := range versions[1:] {
						s.setKeys(v)
					}
				})
			})
		}
	}
}

// A program may store the first key of an ID, so that the ID stays with its state.
func TestShards_StoredKeysKeepTheirShard(t *testing.T) {
	t.Parallel()
	var log lines
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		old, next := withShards(2), withShards(4)
		var stored sync.Map
		s := deployDelayed(t, c, old.keys, func(g *miwnode.Group, r *http.Request) string {
			key, _ := stored.LoadOrStore(r.FormValue("id"), g.KeyFor(r.FormValue("id")))
			return key.(string)
		})
		s.want(0, func(id int) string { return old.shard(id) + " 1" })
		s.setKeys(next)
		s.get(0, findID(old, "counts/0", next, "counts/0"), "for=1s")
		if got := log.with("stored key"); len(got) > 0 {
			t.Errorf("warnings for an ID that has not moved: %q", got)
		}
		s.want(0, func(id int) string { return old.shard(id) + " 2" })
		if len(log.with("stored key")) == 0 {
			t.Error("no warning for the IDs that have moved")
		}
	}, log.asLog)
}
