package join

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
)

// exclusionGrace is how long a node that serves without a cluster may take to join one that appears.
const exclusionGrace = 15 * time.Second

// FirstRollout is what an empty node has concluded from its polls.
type FirstRollout struct {
	Serving  bool      // the node lacks nothing but more replicas
	Obstacle error     // why not, unless the node is about to join or bootstrap
	excluded time.Time // since when each poll has suggested a cluster without this node
}

// next returns the state after a poll, for a node that bootstraps with expect nodes.
func (r FirstRollout) next(p discovery.Poll, expect int, now time.Time) FirstRollout {
	cluster := slices.ContainsFunc(p.Peers, func(peer *nodepb.Peer) bool { return peer.ClusterId != "" || peer.HasReserve })
	if r.Serving {
		// A later replica that is starting or broken must not take this one out of service. But the
		// first answer may have omitted a cluster, which does not identify itself if it refuses.
		if !cluster && p.Refused <= len(p.Peers)+1 {
			return FirstRollout{Serving: true}
		}
		if r.excluded = cmp.Or(r.excluded, now); now.Sub(r.excluded) < exclusionGrace {
			return r
		}
	}
	switch {
	case cluster:
		return FirstRollout{}
	case !p.Complete():
		return FirstRollout{Obstacle: cmp.Or(p.Hidden, p.Down)}
	case !p.ListsSelf:
		return FirstRollout{Obstacle: discovery.ErrNotListed}
	}
	// The replica that completes the set must become ready, so a failed bootstrap halts the rollout.
	running := 1
	for _, peer := range p.Peers {
		if int(peer.Expect) == expect && !peer.Leaving {
			running++
		}
	}
	return FirstRollout{Serving: running < expect}
}

// FirstRollout returns what the node has concluded so far.
func (j *Joiner) FirstRollout() FirstRollout { return *j.rollout.Load() }

// watchFirstRollout updates j.rollout until the node belongs to a cluster or ctx is done. It is
// separate from the join loop, which must not wait for slow peers.
func (j *Joiner) watchFirstRollout(ctx context.Context) {
	expect := j.Cfg.BootstrapExpect
	empty := func() bool { return j.Ident.ClusterID() == "" && !j.Raft.HasState() && !j.autorecover.HasReserve() }
	for wait := joinWaitMax / 2; expect > 1 && syncutil.Sleep(ctx, wait) == nil && empty(); wait = joinWaitMax {
		if p := j.pollAll(ctx); ctx.Err() == nil && empty() {
			j.rollout.Store(new(j.rollout.Load().next(p, expect, time.Now())))
		}
	}
}
