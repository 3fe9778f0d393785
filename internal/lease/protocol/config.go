package protocol

import (
	"context"
	"log/slog"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/lease/latency"
	"github.com/miwnode/miwnode/transport"
)

// Sender identifies the calling node, as established by the handshake.
type Sender struct {
	NodeID string
	Boot   uint64
}

// SenderOf returns the Sender of a peer's calls.
func SenderOf(peer transport.Identity) Sender { return Sender{peer.NodeID, peer.Boot} }

// Self identifies this node and its instance when it opens a session.
type Self struct {
	NodeID     string
	Boot       uint64
	Nonce      string
	InstanceID string
	Zone       string
	Labels     map[string]string
}

// Sender returns the Sender of this node's calls to itself.
func (s Self) Sender() Sender { return Sender{s.NodeID, s.Boot} }

// Config holds the settings and dependencies of the lease protocol.
type Config struct {
	Self    Self
	Timing  Timing
	Clock   clock.Clock
	Log     *slog.Logger
	Machine *fsm.Machine
	Raft    Leadership
	Peers   Caller
	Latency *latency.Meter // may be nil
	// Closing is done once the node has begun to shut down.
	Closing context.Context
	// ExplainNoLeader adds to an error why the node has no leader, if that is its cause.
	ExplainNoLeader func(error) error
	// OldestVersion is the state version that the replica needs before the node opens a session.
	OldestVersion uint32
	// StampClock is Clock with the wall time that log entries are stamped with. nil means Clock.
	StampClock clock.Clock
	// RestartProved reports whether every process of the node's earlier boots is gone. It is
	// called before each attempt to open a session. nil means false.
	RestartProved func(ctx context.Context) bool
	// PanickedKey is the lease key of the work whose panic has ended the node's previous process, or "".
	PanickedKey string
	// ReplicaErr returns an error if keep-alives must not be confirmed on this node. It may be
	// nil.
	ReplicaErr func() error
	// ActivityFile is where the node notes when its work was last running; "" means nowhere.
	ActivityFile string
	Hooks        *failpoint.Hooks // may be nil
	Observe      Observer
}

// Observer receives measurements. Its functions may be nil and must not block.
type Observer struct {
	Renewed    func(took time.Duration) // from sending a keep-alive to its confirmation
	Stopped    func(took time.Duration) // from a run's stop signal to its return
	Overlapped func()                   // the leader found overlapping runs of one key
	Gap        func(took time.Duration) // between two runs of one key, measured by the leader
}

// RecordRenewal calls Renewed if it is set.
func (o Observer) RecordRenewal(took time.Duration) {
	if o.Renewed != nil {
		o.Renewed(took)
	}
}

// RecordStop calls Stopped if it is set.
func (o Observer) RecordStop(took time.Duration) {
	if o.Stopped != nil {
		o.Stopped(took)
	}
}

// RecordGap calls Gap if it is set.
func (o Observer) RecordGap(took time.Duration) {
	if o.Gap != nil {
		o.Gap(took)
	}
}

// RecordOverlap calls Overlapped if it is set.
func (o Observer) RecordOverlap() {
	if o.Overlapped != nil {
		o.Overlapped()
	}
}

// Timing is the part of node.Timing that the lease protocol uses.
type Timing struct {
	SessionTTL, RenewInterval, Margin, StopBudget, RaftTimeout time.Duration
	DrainTimeout, KillTimeout                                  time.Duration
}
