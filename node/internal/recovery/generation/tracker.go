package generation

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/base/lifecycle"
	"github.com/miwnode/miwnode/node/internal/cluster/bootstrap"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/transport"
)

// Tracker holds a node's relation to its own generation and to others. It is safe for concurrent use.
type Tracker struct {
	*core.Core
	discovery *discovery.Members
	callbacks Callbacks

	started     time.Time
	leftCluster string // see HasLeft
	commitments *bootstrap.Store
	lost        atomic.Pointer[recovery.LostRecord]
	preview     recovery.Preview
	superseded  sync.Once
	holding     atomic.Value // a string; see ReportHold

	mu          sync.Mutex
	formerAddrs []string           // where the next CheckProvisional also looks for an earlier generation
	later       transport.Identity // a node of a later, provisional generation
	laterAt     time.Time          // when that was seen
}

// Callbacks are the calls from a Tracker to later components.
type Callbacks struct {
	// WakeRecovery is called when the attempt to which the node has promised seems to have committed.
	WakeRecovery func()
	// RecordFloor stores the token floors of this generation and of the one that replaces it.
	RecordFloor func(winner string) error
}

// Open reads the node's standing from the data directory. formerAddrs are the addresses of the
// cluster from which that directory was restored, if any.
func Open(c *core.Core, members *discovery.Members, formerAddrs []string, callbacks Callbacks) (_ *Tracker, err error) {
	t := &Tracker{Core: c, discovery: members, callbacks: callbacks, started: time.Now(), formerAddrs: formerAddrs}
	if t.commitments, err = bootstrap.OpenStore(c.DataDir, c.Ident); err != nil {
		return nil, err
	}
	if err := t.readLeft(); err != nil {
		return nil, err
	}
	var lost recovery.LostRecord
	if found, err := c.DataDir.Read(recovery.LostFile, &lost); err != nil {
		return nil, err
	} else if found {
		t.lost.Store(&lost)
	}
	return t, nil
}

const (
	// CheckInterval is the mean time between two checks of the join addresses. RetryInterval is
	// that time while a split is being resolved.
	CheckInterval = 3 * time.Second
	RetryInterval = 500 * time.Millisecond

	// NoQuorumTimeouts is how many raft timeouts without a leader mean more than an election.
	NoQuorumTimeouts = 10
)

// Standing returns the node's relation to its cluster.
func (t *Tracker) Standing() lifecycle.Standing {
	switch {
	case t.lost.Load() != nil:
		return lifecycle.Lost
	case t.Promise() != nil:
		return lifecycle.Promised
	case t.Ident.ClusterID() != "":
		return lifecycle.Member
	case t.commitments.Get().ClusterID != "":
		return lifecycle.Committed
	}
	return lifecycle.Searching
}

// Commitments returns the node's durable commitments to a bootstrap or a recovery.
func (t *Tracker) Commitments() *bootstrap.Store { return t.commitments }

// Promise returns the node's open promise, or nil. Raft does not run while there is one.
func (t *Tracker) Promise() *bootstrap.RecoveryPromise {
	return t.commitments.Get().Recovery
}

// Lost returns nil unless the node's cluster has lost to a rival.
func (t *Tracker) Lost() *recovery.LostRecord { return t.lost.Load() }

// MarkLost sets the result of Lost, and reports false if it was already set. The caller stores the record.
func (t *Tracker) MarkLost(r *recovery.LostRecord) bool { return t.lost.CompareAndSwap(nil, r) }

// Preview returns the state that view would become if the node's whole log committed.
func (t *Tracker) Preview(view *fsm.View) (*fsm.View, error) { return t.preview.Of(view, t.Raft.Store) }

// ReleasePreview frees the state that Preview has cached.
func (t *Tracker) ReleasePreview() { t.preview.Release() }

// NoQuorum reports whether the node has known no leader for longer than an election takes.
func (t *Tracker) NoQuorum() bool {
	return t.LeaderlessFor() > NoQuorumTimeouts*t.RaftTimeout() || t.Promise() != nil
}

// LeaderlessFor returns how long this start of the node has known no leader.
func (t *Tracker) LeaderlessFor() time.Duration {
	return min(t.Raft.LeaderlessFor(), time.Since(t.started))
}

// Describe returns what a new member inherits about the generation.
func (t *Tracker) Describe() *nodepb.Generation {
	return t.Current.Describe(t.Ident.ClusterID(), t.View().LastToken())
}

// Recovery is converted to node.Recovery, which describes the fields.
type Recovery struct {
	At                time.Time
	NodeID            string
	LastLeaderContact time.Time
}

// LastRecovery returns the automatic recovery that began this generation, or zero.
func (t *Tracker) LastRecovery() (r Recovery) {
	g := t.Describe()
	if g.RecoveredBy != "" {
		r.At, r.NodeID = time.UnixMilli(g.RecoveredAtMs), g.RecoveredBy
	}
	if g.LeaderContactMs != 0 {
		r.LastLeaderContact = time.UnixMilli(g.LeaderContactMs)
	}
	return r
}

// ReportHold logs what is delayed and why, and makes that the result of Warnings. An empty why
// ends the report.
func (t *Tracker) ReportHold(what, why string) {
	if why == "" {
		t.holding.Store("")
		return
	}
	if t.holding.Store(what + ", because " + why); t.LogLimiter.Allow("generation") {
		t.Log.Warn(what, "why", why)
	}
}

// ReportNotServing reports why this leader does not serve, or with "" that the wait is over.
func (t *Tracker) ReportNotServing(why string) { t.ReportHold("this leader does not serve yet", why) }

// Warnings returns what was last passed to ReportHold, or nil.
func (t *Tracker) Warnings() []string {
	if why, _ := t.holding.Load().(string); why != "" {
		return []string{why}
	}
	return nil
}
