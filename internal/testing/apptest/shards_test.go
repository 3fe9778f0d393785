// The tests of this file run in a bubble.

package apptest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/internal/app/route"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

const countedIDs = 24

// counter is a service that counts the requests for each ID in the checkpoint of its shard. It fails
// the test if two shards serve an ID at once.
type counter struct {
	t        *testing.T
	c        *miwtest.Cluster
	version  atomic.Pointer[counterVersion] // of the replicas that start
	replicas [3]atomic.Pointer[counterReplica]
	database sync.Map // lease key → []byte, if the version is external
	inFlight sync.Map // *http.Request → [2]string of ID and lease key
}

type counterVersion struct {
	keys      []string
	modulo    bool // it routes by literal keys
	early     bool // a middleware chooses the ID
	resharded bool
	external  bool                                                                // the counts are in a database, and the group has no checkpoints
	handler   func(node int, app *miwnode.App, g *miwnode.Group) http.HandlerFunc // replaces the default routing
}

type counterReplica struct {
	app   *miwnode.App
	group *miwnode.Group
}

func withShards(n int) counterVersion { return counterVersion{keys: miwnode.Shards(n)} }

func copyID(r *http.Request) string { return strings.Clone(r.FormValue("id")) }

func deployCounter(t *testing.T, c *miwtest.Cluster, first counterVersion) *counter {
	s := &counter{t: t, c: c}
	s.version.Store(&first)
	c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
		app, v := n.App(), s.version.Load()
		g := app.Group("counts", v.keys, s.serveShard)
		if v.resharded {
			g = declareResharded(app, s.serveShard)
		}
		s.replicas[n.Index()].Store(&counterReplica{app, g})
		if v.handler != nil {
			n.Serve(v.handler(n.Index(), app, g))
			return app.Run(ctx)
		}
		var routed http.Handler
		switch {
		case v.modulo:
			routed = app.Route(func(r *http.Request) string {
				id, _ := strconv.Atoi(r.FormValue("id"))
				return "counts/" + v.keys[id%len(v.keys)]
			})
		case v.early:
			routed = g.ByHash().Route(func(r *http.Request) string { return r.PathValue("id") })
		default:
			routed = g.ByHash().Route(copyID)
		}
		n.Serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if v.early {
				r.SetPathValue("id", copyID(r))
			}
			routed.ServeHTTP(w, r)
		}))
		return app.Run(ctx)
	})
	c.WaitOwner("counts/" + first.keys[0])
	time.Sleep(5 * time.Second)
	return s
}

func (s *counter) serveShard(ctx context.Context, _ string, l *miwnode.Lease) error {
	saved, err := l.LastCheckpoint(ctx)
	counts := map[string]int{}
	if stored, ok := s.database.Load(l.Key()); ok {
		saved = stored.([]byte)
	}
	if saved != nil {
		err = json.Unmarshal(saved, &counts)
	}
	if err != nil {
		return err
	}
	turn := make(chan struct{}, 1)
	return miwnode.Serve(ctx, l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id := r.FormValue("id")
		s.inFlight.Store(r, [2]string{id, l.Key()})
		defer s.inFlight.Delete(r)
		for _, other := range s.inFlight.Range {
			if o := other.([2]string); o[0] == id && o[1] != l.Key() {
				s.t.Errorf("%s and %s serve ID %s at once", o[1], l.Key(), id)
			}
		}
		if want := r.FormValue("shard"); want != "" && want != l.Key() {
			s.t.Errorf("%s serves ID %s, which belongs to %s", l.Key(), id, want)
		}
		if r.Form.Has("stream") {
			w.Header().Set("Content-Type", "text/event-stream")
			w.WriteHeader(http.StatusOK)
		}
		if d, err := time.ParseDuration(r.FormValue("for")); err == nil {
			select {
			case <-time.After(d):
			case <-r.Context().Done():
			}
			return
		}
		turn <- struct{}{}
		defer func() { <-turn }()
		counts[id]++
		state, _ := json.Marshal(counts)
		if s.version.Load().external {
			s.database.Store(l.Key(), state)
		} else if err := l.Checkpoint(r.Context(), state); err != nil {
			w.WriteHeader(http.StatusInternalServerError)
		}
		fmt.Fprint(w, l.Key(), " ", counts[id])
	}))
}

// roll restarts nodes with another version.
func (s *counter) roll(v counterVersion, nodes ...int) {
	s.version.Store(&v)
	for _, i := range nodes {
		s.c.Restart(i)
		time.Sleep(5 * time.Second)
	}
}

// get returns "KEY COUNT", or else the status.
func (s *counter) get(node, id int, query string) string {
	status, body, _ := send(s.c, node, "GET", fmt.Sprintf("/?id=%d&%s", id, query), "")
	if status != http.StatusOK || body == "" {
		return strconv.Itoa(status)
	}
	return body
}

// begin starts a request that lasts.
func (s *counter) begin(node, id int, query string) <-chan string {
	result := make(chan string, 1)
	go func() { result <- s.get(node, id, query) }()
	time.Sleep(100 * time.Millisecond)
	return result
}

// want counts every ID through a node.
func (s *counter) want(node int, want func(id int) string) {
	s.t.Helper()
	for id := range countedIDs {
		if got, want := s.get(node, id, ""), want(id); got != want {
			s.t.Fatalf("ID %d through node %d: got %q, want %q", id, node, got, want)
		}
	}
}

func (v counterVersion) shard(id int) string {
	return route.NewKeys("counts", v.keys).For(strconv.Itoa(id))
}

// findID returns an ID with the given shards in two versions.
func findID(a counterVersion, inA string, b counterVersion, inB string) (id int) {
	for a.shard(id) != inA || b.shard(id) != inB {
		id++
	}
	return id
}

func TestShards_DisputedIDsAreRefusedUntilTheRollback(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for name, versions := range map[string][2]counterVersion{
		"grow":       {withShards(4), withShards(8)},
		"shrink":     {withShards(8), withShards(4)},
		"names":      {{keys: []string{"a", "b", "c"}}, {keys: []string{"b", "c", "d"}}},
		"middleware": {{keys: miwnode.Shards(3), early: true}, {keys: miwnode.Shards(2), early: true}},
	} {
		t.Run(name, func(t *testing.T) {
			var log lines
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
				old, next := versions[0], versions[1]
				old.external, next.external = true, true
				s := deployCounter(t, c, old)
				var counts [countedIDs]int
				counted := func(id int) string {
					counts[id]++
					return fmt.Sprint(old.shard(id), " ", counts[id])
				}
				s.want(0, counted)
				s.roll(next, 2)
				for i := range c.Len() {
					s.want(i, func(id int) string {
						r, disputed := s.replicas[i].Load(), old.shard(id) != next.shard(id)
						if _, err := r.group.ByHash().Owner(t.Context(), strings.Clone(strconv.Itoa(id))); errors.Is(err, miwnode.ErrNoOwner) != disputed {
							t.Errorf("Owner of ID %d on node %d: %v", id, i, err)
						}
						if disputed {
							return "503"
						}
						return counted(id)
					})
				}
				wantAttention(t, c, "failing counts")
				s.roll(old, 2)
				s.want(2, counted)
				time.Sleep(10 * time.Second)
				wantAttention(t, c)
				if got := log.with("replicas disagree"); len(got) != 3 {
					t.Errorf("want a warning from each replica, got %q", got)
				}
			}, log.asLog)
		})
	}
}

// The keys may be numbers of partitions, which keep their meaning when more are added.
func TestShards_ChangeWithoutIDsIsRoutine(t *testing.T) {
	t.Parallel()
	var log lines
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s := deployCounter(t, c, counterVersion{keys: miwnode.Shards(2), modulo: true})
		next := counterVersion{keys: miwnode.Shards(3), modulo: true}
		s.roll(next, 2)
		for id := range 3 {
			if got := s.get(2, id, ""); got != fmt.Sprintf("counts/%d 1", id) {
				t.Errorf("partition %d: %q", id, got)
			}
		}
		wantAttention(t, c)
		s.roll(next, 1, 0)
		wantAttention(t, c)
		if got := log.with("WARN"); len(got) > 0 {
			t.Errorf("warnings: %q", got)
		}
	}, log.asLog)
}

func TestShards_NamedKeysMayDiffer(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s := deployCounter(t, c, counterVersion{keys: []string{"acme"}, modulo: true})
		s.roll(counterVersion{keys: []string{"globex"}, modulo: true}, 2)
		s.want(0, func(int) string { return "counts/acme 1" })
		s.want(2, func(int) string { return "counts/globex 1" })
		wantAttention(t, c)
	})
}

// A stopping replica leaves the group before its requests have finished.
func TestShards_NewReplicasWaitForAStoppingOne(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for _, joinsFirst := range []bool{true, false} {
		miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
			old, next := withShards(1), withShards(2)
			s, id := deployCounter(t, c, old), findID(old, "counts/0", next, "counts/1")
			s.roll(counterVersion{}, 1, 2)
			slow := s.begin(0, id, "for=12s")
			if joinsFirst {
				s.roll(next, 1)
			}
			var stop sync.WaitGroup
			defer stop.Wait()
			stop.Go(func() { c.Stop(0) })
			time.Sleep(time.Second)
			s.setKeysOf(1, next.keys)
			if got := s.get(1, id, "") + ", " + <-slow; got != "counts/1 1, 200" {
				t.Errorf("joinsFirst %v: %s", joinsFirst, got)
			}
		})
	}
}

// The recorded keys are those of the new replica, because the others have never agreed on theirs.
func TestShards_StoppingReplicaIsAskedForItsKeys(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for _, exits := range []bool{true, false} {
		miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
			s, id := deployCounter(t, c, withShards(4)), findID(withShards(2), "counts/0", withShards(4), "counts/3")
			for node, keys := range [][]string{miwnode.Shards(1), miwnode.Shards(2), nil} {
				s.setKeysOf(node, keys)
				time.Sleep(5 * time.Second)
			}
			owner := c.Owner("counts/0")
			slow := s.begin(owner, id, "for=12s")
			var stop sync.WaitGroup
			defer stop.Wait()
			if exits {
				stop.Go(func() { c.Stop(owner) })
			} else {
				s.setKeysOf(owner, nil)
			}
			time.Sleep(time.Second)
			s.setKeysOf(1-owner, nil)
			time.Sleep(time.Second)
			s.setKeysOf(2, miwnode.Shards(4))
			if got := s.get(2, id, "") + ", " + <-slow; got != "counts/3 1, 200" {
				t.Errorf("exits %v: %s", exits, got)
			}
		})
	}
}

func TestShards_ReturningReplicaWaitsForAStoppingOne(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		old, next := withShards(2), withShards(1)
		s, id := deployCounter(t, c, old), findID(old, "counts/1", next, "counts/0")
		c.Isolate(2)
		s.setKeysOf(0, next.keys)
		s.setKeysOf(1, nil)
		time.Sleep(30 * time.Second)
		slow := s.begin(0, id, "for=25s")
		s.setKeysOf(0, nil)
		time.Sleep(time.Second)
		s.setKeysOf(1, old.keys) // the group exists when node 2 returns
		time.Sleep(time.Second)
		c.Rejoin(2)
		time.Sleep(10 * time.Second)
		s.setKeysOf(1, nil)
		time.Sleep(5 * time.Second)
		s.get(2, id, "") // serveShard reports an overlap with the slow request
		status := <-slow
		time.Sleep(5 * time.Second)
		if got := status + ", " + s.get(2, id, "for=1s"); got != "200, 200" {
			t.Errorf("afterwards: %s", got)
		}
	})
}

func TestShards_StoppingReplicasWithTheSameKeysDelayNothing(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		v := withShards(6)
		s := deployCounter(t, c, v)
		s.roll(counterVersion{}, 2)
		owned := map[int][]int{} // an ID of each shard, by node
		for _, key := range v.keys {
			key = "counts/" + key
			owned[c.Owner(key)] = append(owned[c.Owner(key)], findID(v, key, v, key))
		}
		var stop sync.WaitGroup
		defer stop.Wait()
		slow := s.begin(0, owned[0][0], "for=12s")
		stop.Go(func() { s.get(1, owned[1][0], "for=12s") })
		for node := range 2 {
			time.Sleep(time.Second)
			stop.Go(func() { c.Stop(node) })
		}
		time.Sleep(time.Second)
		s.setKeysOf(2, v.keys)
		for _, node := range []int{2, 1, 0} {
			r, id := s.replicas[node].Load(), owned[0][1]
			got := s.get(node, id, "for=1ms")
			if _, err := r.group.ByHash().Owner(t.Context(), strconv.Itoa(id)); err != nil || got != "200" || len(slow) > 0 {
				t.Errorf("node %d: status %s, Owner: %v; %d slow requests ended first", node, got, err, len(slow))
			}
		}
	})
}

func TestShards_SetKeysWaitsForRequestsInFlight(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		old, next := withShards(1), withShards(2)
		s := deployCounter(t, c, old)
		moves, stays := findID(old, "counts/0", next, "counts/1"), findID(old, "counts/0", next, "counts/0")
		stream, slow, endless := s.begin(0, moves, "stream&for=1h"), s.begin(1, moves, "for=3s"), s.begin(2, moves, "for=1h")
		runs := len(c.Runs("counts/0"))
		for i := range c.Len() {
			s.setKeysOf(i, next.keys)
		}
		if got := <-stream + ", " + s.get(0, stays, ""); got != "200, counts/0 1" || len(slow) > 0 {
			t.Errorf("the stream and an ID that stays: %s; %d slow requests ended first", got, len(slow))
		}
		if got := s.get(0, moves, "") + ", " + <-slow + ", " + <-endless; got != "503, 200, 502" {
			t.Errorf("requests for an ID that moves: %s", got)
		}
		time.Sleep(time.Second)
		if got := s.get(0, moves, ""); got != "counts/1 1" || len(c.Runs("counts/0")) != runs {
			t.Errorf("afterwards: %s, with the runs %v", got, c.Runs("counts/0"))
		}
	})
}

// Some request is always in flight, and the keys change before it ends.
func TestShards_FrequentChangesAreDeclared(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s := deployCounter(t, c, withShards(1))
		id := findID(withShards(1), "counts/0", withShards(12), "counts/0")
		for n := 2; n <= 12; n++ {
			poll := s.begin(0, id, "for=10s")
			defer func() { <-poll }()
			s.setKeysOf(0, miwnode.Shards(n))
			time.Sleep(4 * time.Second)
		}
		if got := s.get(0, findID(withShards(4), "counts/3", withShards(12), "counts/3"), ""); got != "counts/3 1" {
			t.Errorf("an ID of a shard that was added long ago: %s", got)
		}
	}, func(c *miwtest.Config) { c.Nodes = 1 })
}

func TestShards_StreamsEndWhenAnotherReplicaDisagrees(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s := deployCounter(t, c, withShards(1))
		owner := c.Owner("counts/0")
		stream := s.begin(owner, 0, "stream&for=1m")
		s.roll(withShards(1), (owner+1)%3)
		if len(stream) > 0 {
			t.Error("a replica with the same shards has ended the stream")
		}
		s.roll(withShards(2), (owner+1)%3)
		if len(stream) == 0 {
			t.Error("the stream is still open")
		}
		<-stream
	})
}

func TestShards_WaitingRequestGetsItsNewKey(t *testing.T) {
	t.Parallel()
	for _, early := range []bool{false, true} {
		miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
			old, next := counterVersion{keys: miwnode.Shards(1), early: early}, withShards(2)
			s := deployCounter(t, c, old)
			var waiting <-chan string
			for i := range c.Len() {
				if i == 2 {
					waiting = s.begin(i, findID(old, "counts/0", next, "counts/1"), "")
				}
				s.setKeysOf(i, next.keys)
				time.Sleep(time.Second)
			}
			if got := <-waiting; got != "counts/1 1" {
				t.Errorf("early %v: got %q", early, got)
			}
		})
	}
}

// A replica that is cut off keeps its leases for a while, and does not see the others change.
func TestShards_ChangesUnderLoadAndPartitions(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s := deployCounter(t, c, withShards(4))
		ctx, stop := context.WithCancel(t.Context())
		var clients sync.WaitGroup
		for n := range countedIDs {
			clients.Go(func() {
				for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
					s.get(n%3, n/3, fmt.Sprintf("for=%dms", 700+50*n))
				}
			})
		}
		for round, n := range []int{8, 2, 5, 4} {
			c.Isolate(round % 3)
			for i := range c.Len() {
				g := s.replicas[(round+1+i)%3].Load().group
				if err := errors.Join(g.SetKeys(miwnode.Shards(n+1)), g.SetKeys(miwnode.Shards(n))); err != nil {
					t.Error(err)
				}
				time.Sleep(time.Duration(round) * 1500 * time.Millisecond)
			}
			c.Rejoin(round % 3)
			time.Sleep(8 * time.Second)
		}
		stop()
		clients.Wait()
		s.want(0, func(id int) string { return withShards(4).shard(id) + " 1" })
	})
}

func TestShards_ReshardingKeepsTheState(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		old := withShards(4)
		s := deployCounter(t, c, old)
		s.roll(counterVersion{resharded: true}, 2) // too early
		s.want(0, func(id int) string { return old.shard(id) + " 1" })
		s.roll(counterVersion{}, 2, 1, 0)
		s.roll(counterVersion{resharded: true}, 0, 1, 2)
		s.want(1, func(id int) string { return strings.Replace(withShards(8).shard(id), "/", "-v2/", 1) + " 2" })
		wantAttention(t, c)
	})
}
