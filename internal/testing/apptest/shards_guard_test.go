// The tests of this file run in a bubble.

package apptest

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

// wantProbes checks that both probes of a node fail with the text, or pass if that is "".
func wantProbes(t *testing.T, n *miwtest.Node, text string) {
	t.Helper()
	for _, err := range []error{n.ReadyErr(), n.ServingErr()} {
		if (err == nil) != (text == "") || !strings.Contains(fmt.Sprint(err), text) {
			t.Fatalf("a probe of node %d returns %v, want %q", n.Index(), err, text)
		}
	}
}

const reshardAdvice = `follow "Change the number of shards"`

func (v counterVersion) counted(n int) func(int) string {
	return func(id int) string { return fmt.Sprint(v.shard(id), " ", n) }
}

func refusedID(int) string { return "503" }

func TestReshard_HaltsTheRolloutAndRollsBack(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for _, versions := range [][2]counterVersion{
		{withShards(4), withShards(8)},
		{withShards(8), withShards(4)},
		{{keys: []string{"a", "b", "c"}}, {keys: []string{"b", "c", "d"}}},
	} {
		miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
			old, next := versions[0], versions[1]
			s := deployCounter(t, c, old)
			s.want(0, old.counted(1))
			s.roll(next, 2)
			wantProbes(t, c.Node(2), reshardAdvice)
			s.want(2, refusedID)
			if _, err := s.replicas[2].Load().group.ByHash().Owner(t.Context(), "1"); !errors.Is(err, miwnode.ErrNoOwner) {
				t.Errorf("Owner returns %v", err)
			}
			s.want(0, old.counted(2))
			wantProbes(t, c.Node(0), "")
			wantAttention(t, c, "refused counts")

			s.roll(next, 1, 0) // a rollout that does not wait
			time.Sleep(2 * time.Minute)
			s.want(0, refusedID)
			s.roll(old, 0, 1, 2)
			s.want(2, old.counted(3))
			wantProbes(t, c.Node(2), "")
			time.Sleep(10 * time.Second)
			wantAttention(t, c)
		})
	}
}

func oneNode(c *miwtest.Config) { c.Nodes = 1 }

func deleteCheckpoints(t *testing.T, n *miwtest.Node) {
	for c := range n.View().Checkpoints("", "") {
		if res, err := n.Submit(t.Context(), &fsm.DeleteCheckpoint{Key: c.Key}); err != nil || fsm.ResultErr(res) != nil {
			t.Fatal(res, err)
		}
	}
}

func TestReshard_OnlyCheckpointsBarAChange(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s := deployCounter(t, c, withShards(2))
		s.roll(withShards(4), 0)
		s.want(0, withShards(4).counted(1))
		s.roll(withShards(4), 0)
		wantProbes(t, c.Node(0), "")
		s.roll(withShards(8), 0, 0)
		wantProbes(t, c.Node(0), "has checkpoints for Shards(4), so with Shards(8)")
		deleteCheckpoints(t, c.Node(0))
		time.Sleep(5 * time.Second)
		s.want(0, withShards(8).counted(1))
		wantProbes(t, c.Node(0), "")
		wantAttention(t, c)
	}, oneNode)
}

func TestReshard_SetKeysIsRefused(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s := deployCounter(t, c, withShards(2))
		s.want(0, withShards(2).counted(1))
		g := s.replicas[0].Load().group
		for _, keys := range [][]string{miwnode.Shards(3), append(miwnode.Shards(3), "")} {
			if err := g.SetKeys(keys); !strings.Contains(fmt.Sprint(err), reshardAdvice) {
				t.Errorf("SetKeys(%q) returns %v", keys, err)
			}
		}
		time.Sleep(5 * time.Second)
		s.want(0, withShards(2).counted(2))
		wantProbes(t, c.Node(0), "")
		wantAttention(t, c, "refused counts")

		s.setKeysOf(0, nil)
		time.Sleep(5 * time.Second)
		if g.SetKeys(miwnode.Shards(3)) == nil {
			t.Error("SetKeys accepts other shards after none")
		}
		wantProbes(t, c.Node(0), reshardAdvice)
		deleteCheckpoints(t, c.Node(0))
		s.setKeysOf(0, miwnode.Shards(3))
		s.want(0, withShards(3).counted(1))
	}, oneNode)
}

// The new shards run before the first request shows that they are hashed.
func TestReshard_IsFoundAtTheFirstShardKey(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s := deployDelayed(t, c, miwnode.Shards(2), routings["ShardKey"])
		s.want(0, withShards(2).counted(1))
		old := *s.version.Load()
		next := old
		next.keys = miwnode.Shards(4)
		s.roll(next, 0)
		time.Sleep(2 * time.Minute)
		s.want(0, refusedID)
		wantProbes(t, c.Node(0), reshardAdvice)
		s.roll(old, 0)
		s.want(0, withShards(2).counted(2))
	}, oneNode)
}

// The only old replica writes the group's first checkpoints when it stops, beside a new one.
func TestReshard_IsFoundAtTheFirstCheckpoint(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var shards atomic.Int64
		shards.Store(2)
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			app, count := n.App(), int(shards.Load())
			if n.Index() == 0 || count > 2 {
				app.Group("counts", miwnode.Shards(count), func(ctx context.Context, _ string, l *miwnode.Lease) error {
					<-l.Draining()
					return l.Checkpoint(ctx, []byte("state"))
				}).ByHash()
			}
			return app.Run(ctx)
		})
		time.Sleep(5 * time.Second)
		shards.Store(3)
		c.Restart(1)
		time.Sleep(5 * time.Second)
		c.Stop(0)
		time.Sleep(5 * time.Second)
		wantProbes(t, c.Node(1), reshardAdvice)
		c.WaitIdle(1)
	})
}

func tenantsBy(router func(*miwnode.Group) *miwnode.Router, keys ...string) counterVersion {
	return counterVersion{keys: keys, handler: func(_ int, _ *miwnode.App, g *miwnode.Group) http.HandlerFunc {
		return router(g).Route(copyID).ServeHTTP
	}}
}

func TestByKey_ReachesTheNamedKey(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s := deployCounter(t, c, tenantsBy((*miwnode.Group).ByKey, miwnode.Shards(countedIDs)...))
		for node := range c.Len() {
			s.want(node, func(id int) string { return fmt.Sprintf("counts/%d %d", id, node+1) })
		}
		s.setKeysOf(1, miwnode.Shards(countedIDs+1))
		time.Sleep(15 * time.Second)
		status, _, _ := send(c, 0, "GET", "/", "")
		if got := fmt.Sprint(s.get(0, countedIDs, ""), ", ", s.get(0, 99, ""), ", ", status); got != "counts/24 1, 503, 404" {
			t.Errorf("a new key, an unknown one and none: %s", got)
		}
		byKey := s.replicas[0].Load().group.ByKey()
		if o, err := byKey.Owner(t.Context(), "24"); err != nil || o.NodeID != c.Node(1).ID() {
			t.Errorf("the owner is %+v, %v", o, err)
		}
		for _, id := range []string{"99", ""} {
			if _, err := byKey.Owner(t.Context(), id); !errors.Is(err, miwnode.ErrNoOwner) {
				t.Errorf("the owner of %q: %v", id, err)
			}
		}
		wantAttention(t, c)
	})
}

func TestByKey_ReplacesByHashAndRollsBack(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	few, more := []string{"0", "1", "2", "3", "5"}, []string{"0", "1", "2", "3", "5", "6"}
	// A program with a fixed list returns to it. One that loads its tenants does not.
	for _, afterRollback := range [][]string{few, more} {
		miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
			hashed := tenantsBy((*miwnode.Group).ByHash, few...)
			s := deployCounter(t, c, hashed)
			s.want(0, hashed.counted(1))
			s.roll(tenantsBy((*miwnode.Group).ByKey, few...), 2, 1)
			time.Sleep(20 * time.Second)
			for id := range 4 { // the old replica forwards these with its own choice of key
				if got := s.get(0, id, "for=1ms"); got != "200" && c.Owner(fmt.Sprint("counts/", id)) != 0 {
					t.Errorf("tenant %d through the old replica: %s", id, got)
				}
			}
			s.roll(tenantsBy((*miwnode.Group).ByKey, few...), 0)
			s.setKeys(counterVersion{keys: more})
			if got := s.get(0, 6, ""); got != "counts/6 1" {
				t.Errorf("the new tenant: %s", got)
			}
			wantAttention(t, c)

			s.roll(tenantsBy((*miwnode.Group).ByHash, afterRollback...), 0, 1, 2)
			for i := range c.Len() {
				wantProbes(t, c.Node(i), "")
			}
			for id := range countedIDs {
				if got := s.get(1, id, "for=1ms"); got != "200" {
					t.Errorf("ID %d after the rollback: %s", id, got)
				}
			}
		})
	}
}
