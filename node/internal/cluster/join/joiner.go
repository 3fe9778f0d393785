package join

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/internal/shared/errdetail"
	"github.com/miwnode/miwnode/node/internal/base/lifecycle"
	"github.com/miwnode/miwnode/node/internal/cluster/access"
	"github.com/miwnode/miwnode/node/internal/cluster/advertise"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/cluster/gossip"
	"github.com/miwnode/miwnode/node/internal/cluster/reconcile"
	"github.com/miwnode/miwnode/node/internal/cluster/upgrade"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/internal/health"
	"github.com/miwnode/miwnode/node/internal/recovery/autorecover"
	"github.com/miwnode/miwnode/node/internal/recovery/generation"
	"github.com/miwnode/miwnode/node/internal/recovery/rivals"
)

// Joiner connects a node to its cluster. It is safe for concurrent use.
type Joiner struct {
	*core.Core
	discovery   *discovery.Members
	access      *access.Manager
	advertise   *advertise.Watcher
	health      *health.Monitor
	reconcile   *reconcile.Reconciler
	upgrade     *upgrade.Upgrader
	generation  *generation.Tracker
	rivals      *rivals.Monitor
	autorecover *autorecover.Recoverer
	callbacks   Callbacks

	wake           chan struct{}   // one slot: a peer is new or has changed
	staying        context.Context // cancelled by StopJoining
	stopStaying    context.CancelFunc
	discovering    sync.WaitGroup
	joinBegan      time.Time                    // owned by joinOrBootstrap
	rollout        atomic.Pointer[FirstRollout] // never nil
	keepsVote      atomic.Bool
	conflict       idConflict
	gossipFailures gossip.SendFailures

	mu        sync.Mutex
	lastErr   error // why the last round found nothing
	blocked   error // why the last join or bootstrap did not go ahead
	refusal   error // why the cluster does not take this node back
	stranger  sighting
	described uint64 // the sequence number of this node's latest description
}

// Components are the components that a Joiner uses. Most of them add to the description that
// nodes exchange in discovery.
type Components struct {
	Discovery   *discovery.Members
	Access      *access.Manager
	Advertise   *advertise.Watcher
	Health      *health.Monitor
	Reconcile   *reconcile.Reconciler
	Upgrade     *upgrade.Upgrader
	Generation  *generation.Tracker
	Rivals      *rivals.Monitor
	Autorecover *autorecover.Recoverer
}

// Callbacks are the calls from a Joiner to the node.
type Callbacks struct {
	// WhyNoLeader explains why the node knows no leader.
	WhyNoLeader func() (string, errdetail.Reason)
}

// New returns a Joiner. The caller calls Bind, and then runs it.
func New(c *core.Core, uses Components, callbacks Callbacks) *Joiner {
	j := &Joiner{
		Core: c, callbacks: callbacks, wake: make(chan struct{}, 1),
		discovery: uses.Discovery, access: uses.Access, advertise: uses.Advertise, health: uses.Health, reconcile: uses.Reconcile,
		upgrade: uses.Upgrade, generation: uses.Generation, rivals: uses.Rivals, autorecover: uses.Autorecover,
	}
	j.staying, j.stopStaying = context.WithCancel(context.Background())
	j.rollout.Store(&FirstRollout{})
	return j
}

// Run gets the node into a cluster, starts gossip and keeps the node connected.
func (j *Joiner) Run(ctx context.Context) error {
	defer j.discovering.Wait()
	defer j.stopStaying()
	defer context.AfterFunc(ctx, j.stopStaying)()
	j.discovering.Go(func() { j.watchFirstRollout(j.staying) })
	err := j.joinOrBootstrap(ctx)
	j.discovery.EndJoin()
	if err != nil && ctx.Err() == nil {
		return err
	}
	if err != nil || j.Ident.ClusterID() == "" || j.generation.Standing() == lifecycle.Lost {
		<-ctx.Done()
		return nil
	}
	for at := j.advertise.NextGossipAddress(ctx, advertise.GossipAddress{}); err == nil && ctx.Err() == nil; {
		at, err = j.runAt(ctx, at)
	}
	return err
}

// StopJoining waits until it is decided whether the node belongs to a cluster. One that exits
// during its admission or a bootstrap would leave a member behind that nobody hands over.
func (j *Joiner) StopJoining(ctx context.Context) {
	j.stopStaying()
	select {
	case <-j.discovery.JoinDone():
	case <-time.After(core.JoinTimeout):
	case <-ctx.Done():
	}
}
