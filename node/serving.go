package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/discovery"
	"github.com/miwnode/miwnode/node/nodepb"
)

// exclusionGrace is how long a node that serves without a cluster may take to join one that appears.
const exclusionGrace = 15 * time.Second

var errNotListed = errors.New("the join addresses do not include this node")

// ServingErr is the readiness check for a service with traffic that needs no lease. It returns nil
// from when the node is first ready until it has stopped or failed, even without a quorum. If the
// application calls App.Acquire, it fails as soon as the node begins to stop.
//
// It also returns nil during the rollout that adds miwnode to a service, while too few replicas
// run to bootstrap. For that, the node must be empty and find itself at its join addresses, every
// address must respond, none may belong to a cluster or refuse the node, and no Once may be pending.
func (n *Node) ServingErr() error {
	n.recovery.otherTraffic.Store(true)
	return n.servingErr()
}

func (n *Node) servingErr() error {
	f := servingFacts{rollout: *n.members.rollout.Load(), unready: n.ReadyErr(), empty: n.ident.ClusterID() == ""}
	f.stopped = cmp.Or(n.stopErr(), n.locks.err())
	life := n.life.Facts()
	f.wasReady, f.oncePending = life.Announced, life.Held != nil
	return f.err()
}

// servingFacts is what ServingErr depends on.
type servingFacts struct {
	stopped, unready             error
	wasReady, empty, oncePending bool
	rollout                      firstRollout
}

func (f servingFacts) err() error {
	switch {
	case f.stopped != nil:
		return f.stopped
	case f.wasReady, f.rollout.serving && !f.oncePending:
		return nil
	case f.empty && f.rollout.serving:
		return fsm.Errorf(fsm.CodeNotReady, "a Once is pending, and too few replicas run to bootstrap the cluster that it needs: start the others, or add the Once in a later deploy")
	case f.empty && f.rollout.obstacle != nil && !strings.Contains(errText(f.unready), f.rollout.obstacle.Error()):
		return fmt.Errorf("%w; it cannot serve without a cluster: %s", f.unready, f.rollout.obstacle.Error())
	}
	return f.unready
}

// firstRollout is what an empty node has concluded from its polls.
type firstRollout struct {
	serving  bool      // the node lacks nothing but more replicas
	obstacle error     // why not, unless the node is about to join or bootstrap
	excluded time.Time // since when each poll has suggested a cluster without this node
}

// next returns the state after a poll, for a node that bootstraps with expect nodes.
func (r firstRollout) next(p discovery.Poll, expect int, now time.Time) firstRollout {
	cluster := slices.ContainsFunc(p.Peers, func(peer *nodepb.Peer) bool { return peer.ClusterId != "" || peer.HasReserve })
	if r.serving {
		// A later replica that is starting or broken must not take this one out of service. But the
		// first answer may have omitted a cluster, which does not identify itself if it refuses.
		if !cluster && p.Refused <= len(p.Peers)+1 {
			return firstRollout{serving: true}
		}
		if r.excluded = cmp.Or(r.excluded, now); now.Sub(r.excluded) < exclusionGrace {
			return r
		}
	}
	switch {
	case cluster:
		return firstRollout{}
	case !p.Complete():
		return firstRollout{obstacle: cmp.Or(p.Hidden, p.Down)}
	case !p.ListsSelf:
		return firstRollout{obstacle: errNotListed}
	}
	// The replica that completes the set must become ready, so a failed bootstrap halts the rollout.
	running := 1
	for _, peer := range p.Peers {
		if int(peer.Expect) == expect && !peer.Leaving {
			running++
		}
	}
	return firstRollout{serving: running < expect}
}

// watchFirstRollout updates m.rollout until the node belongs to a cluster or ctx is done. It is
// separate from the join loop, which must not wait for slow peers.
func (m *membership) watchFirstRollout(ctx context.Context) {
	expect := m.n.cfg.BootstrapExpect
	empty := func() bool { return m.n.ident.ClusterID() == "" && !m.n.raft.HasState() && !m.n.recovery.hasReserve() }
	for wait := joinWaitMax / 2; expect > 1 && syncutil.Sleep(ctx, wait) == nil && empty(); wait = joinWaitMax {
		if p := m.pollAll(ctx); ctx.Err() == nil && empty() {
			m.rollout.Store(new(m.rollout.Load().next(p, expect, time.Now())))
		}
	}
}
