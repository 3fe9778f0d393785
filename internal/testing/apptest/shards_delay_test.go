// The tests of this file run in a bubble.

package apptest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/internal/testing/sweep"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

// routing returns the handler that routes the requests of a counter.
type routing func(*miwnode.App, *miwnode.Group) http.Handler

// deployDelayed deploys a counter whose middleware delays a request if the parameter "delay" is the index
// of its node.
func deployDelayed(t *testing.T, c *miwtest.Cluster, keys []string, route routing) *counter {
	return deployCounter(t, c, counterVersion{keys: keys, handler: func(node int, app *miwnode.App, g *miwnode.Group) http.HandlerFunc {
		routed := route(app, g)
		return func(w http.ResponseWriter, r *http.Request) {
			if r.FormValue("delay") == strconv.Itoa(node) {
				d, _ := time.ParseDuration(r.FormValue("by"))
				time.Sleep(d)
			}
			routed.ServeHTTP(w, r)
		}
	}})
}

func byID(_ *miwnode.App, g *miwnode.Group) http.Handler { return g.ByHash().Route(copyID) }

func byKey(keyOf func(*miwnode.Group, *http.Request) string) routing {
	return func(app *miwnode.App, g *miwnode.Group) http.Handler {
		return app.Route(func(r *http.Request) string { return keyOf(g, r) })
	}
}

// byForwardedKey maps the ID on the first replica only, which passes the key on in a header.
func byForwardedKey(app *miwnode.App, g *miwnode.Group) http.Handler {
	later := app.Route(func(r *http.Request) string { return r.Header.Get("Shard") })
	first := sync.OnceValue(func() http.Handler {
		return g.ByHash().Route(func(r *http.Request) string {
			r.Header.Set("Shard", g.ShardKey(copyID(r)))
			return copyID(r)
		})
	})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Shard") != "" {
			later.ServeHTTP(w, r)
		} else {
			first().ServeHTTP(w, r)
		}
	})
}

var routings = map[string]routing{
	"ID":        byID,
	"ShardKey":  byKey(func(g *miwnode.Group, r *http.Request) string { return g.ShardKey(copyID(r)) }),
	"forwarded": byForwardedKey,
	"changed URL": func(app *miwnode.App, g *miwnode.Group) http.Handler {
		routed := byForwardedKey(app, g)
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			r.RequestURI += "&via=x"
			routed.ServeHTTP(w, r)
		})
	},
}

func (s *counter) setKeysOf(node int, keys []string) {
	if err := s.replicas[node].Load().group.SetKeys(keys); err != nil {
		s.t.Fatal(err)
	}
}

// setKeys changes the keys of all replicas, one per second.
func (s *counter) setKeys(v counterVersion) {
	for i := range s.c.Len() {
		s.setKeysOf(i, v.keys)
		time.Sleep(time.Second)
	}
}

// Every ID enters through every node, and is delayed on every node until each stage of the change.
func TestShards_DelayedRequestNeverReachesAFormerShard(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	var cases sweep.Cases
	defer cases.Finish()
	for name, versions := range map[string][]counterVersion{
		"grow":     {withShards(2), withShards(4)},
		"shrink":   {withShards(4), withShards(2)},
		"twice":    {withShards(2), withShards(5), withShards(3)},
		"and back": {withShards(2), withShards(4), withShards(2)},
		"names":    {{keys: []string{"a", "b"}}, {keys: []string{"b", "c"}}},
	} {
		for middleware, route := range routings {
			cases.Add([]any{name, middleware}, func() {
				t.Run(name+"/"+middleware, func(t *testing.T) {
					miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
						first, last := versions[0], versions[len(versions)-1]
						s := deployDelayed(t, c, first.keys, route)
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
									// serveShard checks the shard. A request that was forwarded to a former one may be refused.
									got := s.get(entry, id, fmt.Sprintf("delay=%d&by=45s&for=1s&shard=%s", node, last.shard(id)))
									if mayFail := node != entry && first.shard(id) != last.shard(id); got != "200" && (got != "503" || !mayFail) {
										t.Errorf("ID %d through node %d, delayed on node %d: got %s", id, entry, node, got)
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
			})
		}
	}
}

// A program may store the first key of an ID, so that the ID stays with its state.
func TestShards_StoredKeysKeepTheirShard(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		old, next := withShards(2), withShards(4)
		var stored sync.Map
		s := deployDelayed(t, c, old.keys, byKey(func(g *miwnode.Group, r *http.Request) string {
			key, _ := stored.LoadOrStore(r.FormValue("id"), g.ShardKey(r.FormValue("id")))
			return key.(string)
		}))
		s.version.Load().external = true
		s.want(0, func(id int) string { return old.shard(id) + " 1" })
		s.setKeys(next)
		s.want(0, func(id int) string { return old.shard(id) + " 2" })
	})
}

func TestShards_OwnerThatNeverMapsAnIDWaitsToo(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		old, next := withShards(1), withShards(2)
		s, id := deployDelayed(t, c, old.keys, byForwardedKey), findID(old, "counts/0", next, "counts/1")
		entry := (c.Owner("counts/0") + 1) % 3
		slow := s.begin(entry, id, "for=10s")
		s.setKeys(next)
		if got := s.get(entry, id, "") + ", " + <-slow; got != "counts/1 1, 200" {
			t.Errorf("got %s", got)
		}
	})
}

// The ID has no shard there, but it exists.
func TestShards_OwnerThatDroppedItsKeysDoesNotRespondNotFound(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s := deployDelayed(t, c, miwnode.Shards(1), byID)
		owner := c.Owner("counts/0")
		forwarded := s.begin((owner+1)%3, 0, fmt.Sprintf("delay=%d&by=1s", owner))
		s.setKeysOf(owner, nil)
		if got := <-forwarded; got != "503" {
			t.Errorf("got %s, want 503", got)
		}
	})
}

func TestShards_LiteralKeyWaitsForAChange(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s := deployDelayed(t, c, miwnode.Shards(1), byKey(func(*miwnode.Group, *http.Request) string { return "counts/0" }))
		s.replicas[0].Load().group.ShardKey("any")
		s.setKeysOf(0, miwnode.Shards(2))
		waiting := s.begin(0, 0, "")
		s.setKeys(withShards(2))
		if got := <-waiting; got != "counts/0 1" {
			t.Errorf("got %s", got)
		}
	})
}

// Replicas change and drop their keys, restart and are cut off, while requests are delayed and slow.
// serveShard checks for overlaps.
func TestShards_RandomChanges(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	var cases sweep.Cases
	defer cases.Finish()
	seeds := uint64(4)
	if os.Getenv("MIW_SOAK") != "" {
		seeds = 500
	}
	for seed := range seeds {
		for middleware, route := range routings {
			cases.Add([]any{middleware}, func() {
				t.Run(fmt.Sprint(middleware, "/", seed), func(t *testing.T) {
					t.Parallel()
					miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
						s := deployDelayed(t, c, miwnode.Shards(2), route)
						ctx, stop := context.WithCancel(t.Context())
						var clients sync.WaitGroup
						for n := range uint64(30) {
							clients.Go(func() {
								for r := rand.New(rand.NewPCG(seed, n+1)); ctx.Err() == nil; time.Sleep(300 * time.Millisecond) {
									s.get(r.IntN(3), r.IntN(5), fmt.Sprintf("delay=%d&by=%dms&for=%dms", r.IntN(6), r.IntN(15000), r.IntN(6000)))
								}
							})
						}
						r := rand.New(rand.NewPCG(seed, 0))
						for range 12 {
							s.changeAtRandom(r)
						}
						stop()
						clients.Wait()
						s.setKeys(withShards(3))
						time.Sleep(time.Minute)
						s.want(0, func(id int) string { return withShards(3).shard(id) + " 1" })
					})
				})
			})
		}
	}
}

func (s *counter) changeAtRandom(r *rand.Rand) {
	switch node := r.IntN(3); r.IntN(4) {
	case 0:
		s.c.Isolate(node)
		defer s.c.Rejoin(node)
	case 1:
		var restart sync.WaitGroup
		restart.Go(func() { s.c.Restart(node) })
		defer restart.Wait()
	}
	common := miwnode.Shards(1 + r.IntN(4))
	for _, node := range r.Perm(3) {
		s.setKeysOf(node, [][]string{common, common, common, nil, nil, miwnode.Shards(1 + r.IntN(4))}[r.IntN(6)])
		time.Sleep(time.Duration(r.IntN(3)) * 500 * time.Millisecond)
	}
	time.Sleep(time.Duration(r.IntN(9)) * time.Second)
}
