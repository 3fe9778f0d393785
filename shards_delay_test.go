// The tests of this file run in a bubble.

package miwnode_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/internal/testing/sweep"
	"github.com/miwnode/miwnode/miwtest"
)

// deployDelayed deploys a counter whose middleware puts the key in a header. It then delays the request
// if the parameter "delay" is the index of its node. With the parameter "retry", it routes the request twice.
func deployDelayed(t *testing.T, c *miwtest.Cluster, keys []string, keyOf func(*miwnode.Group, *http.Request) string) *counter {
	return deployCounter(t, c, counterVersion{keys: keys, handler: func(node int, app *miwnode.App, g *miwnode.Group) http.HandlerFunc {
		routed := app.Route(func(r *http.Request) string { return r.Header.Get("Shard") })
		return func(w http.ResponseWriter, r *http.Request) {
			r.Header.Set("Shard", keyOf(g, r))
			if r.FormValue("delay") == strconv.Itoa(node) {
				d, _ := time.ParseDuration(r.FormValue("by"))
				time.Sleep(d)
			}
			if r.Form.Has("retry") {
				routed.ServeHTTP(httptest.NewRecorder(), r)
			}
			routed.ServeHTTP(w, r)
		}
	}})
}

func newKey(g *miwnode.Group, r *http.Request) string { return g.KeyFor(r.FormValue("id")) }

// forwardedKey calls KeyFor on the first replica only.
func forwardedKey(g *miwnode.Group, r *http.Request) string {
	if key := r.Header.Get("Shard"); key != "" {
		return key
	}
	return newKey(g, r)
}

var keyMiddleware = map[string]func(*miwnode.Group, *http.Request) string{
	"new":       newKey,
	"forwarded": forwardedKey,
	"changed URL": func(g *miwnode.Group, r *http.Request) string {
		r.RequestURI += "&via=x"
		return forwardedKey(g, r)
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
	runtime.GC() // what is known about a key must last as long as the key
}

// Every ID enters through every node, and is delayed on every node until each stage of the change.
func TestShards_DelayedRequestNeverReachesAFormerShard(t *testing.T) {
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
		for middleware, keyOf := range keyMiddleware {
			cases.Add([]any{name, middleware}, func() {
				t.Run(name+"/"+middleware, func(t *testing.T) {
					miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
						first, last := versions[0], versions[len(versions)-1]
						s := deployDelayed(t, c, first.keys, keyOf)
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

func TestShards_OwnerThatNeverCallsKeyForWaitsToo(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		old, next := withShards(1), withShards(2)
		s, id := deployDelayed(t, c, old.keys, forwardedKey), findID(old, "counts/0", next, "counts/1")
		entry := (c.Owner("counts/0") + 1) % 3
		slow := s.begin(entry, id, "for=10s")
		s.setKeys(next)
		if got := s.get(entry, id, "") + ", " + <-slow; got != "counts/1 1, 200" {
			t.Errorf("got %s", got)
		}
	})
}

// KeyFor returns "" there, but the ID exists.
func TestShards_OwnerThatDroppedItsKeysDoesNotRespondNotFound(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s := deployDelayed(t, c, miwnode.Shards(1), func(g *miwnode.Group, r *http.Request) string {
			if r.Header.Get("Shard") != "" {
				time.Sleep(time.Second)
			}
			return newKey(g, r)
		})
		owner := c.Owner("counts/0")
		forwarded := s.begin((owner+1)%3, 0, "")
		s.setKeysOf(owner, nil)
		if got := <-forwarded; got != "503" {
			t.Errorf("got %s, want 503", got)
		}
	})
}

func TestShards_RetryWithTheSameKeyIsRefusedAgain(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		old, next := withShards(1), withShards(2)
		s, owner := deployDelayed(t, c, old.keys, newKey), c.Owner("counts/0")
		late := s.begin(owner, findID(old, "counts/0", next, "counts/1"), fmt.Sprintf("retry&delay=%d&by=8s", owner))
		s.setKeys(next)
		if got := <-late; got != "503" {
			t.Errorf("got %s, want 503", got)
		}
	})
}

// The first use of a stored key cannot be told from a delayed request.
func TestShards_StoredKeyIsRefusedAtMostOnce(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		old, next := withShards(1), withShards(2)
		id, stored := findID(old, "counts/0", next, "counts/1"), ""
		s := deployDelayed(t, c, old.keys, func(*miwnode.Group, *http.Request) string { return stored })
		stored = s.replicas[0].Load().group.KeyFor(strconv.Itoa(id))
		s.setKeys(next)
		if got := <-s.begin(0, id, "") + ", " + s.get(0, id, ""); got != "503, counts/0 1" {
			t.Errorf("got %s", got)
		}
	})
}

func TestShards_LiteralKeyWaitsForAChange(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s := deployDelayed(t, c, miwnode.Shards(1), func(*miwnode.Group, *http.Request) string { return "counts/0" })
		s.replicas[0].Load().group.KeyFor("any")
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
	t.Parallel()
	var cases sweep.Cases
	defer cases.Finish()
	seeds := uint64(4)
	if os.Getenv("MIW_SOAK") != "" {
		seeds = 500
	}
	for seed := range seeds {
		for middleware, keyOf := range keyMiddleware {
			cases.Add([]any{middleware}, func() {
				t.Run(fmt.Sprint(middleware, "/", seed), func(t *testing.T) {
					t.Parallel()
					miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
						s := deployDelayed(t, c, miwnode.Shards(2), keyOf)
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
