package consensus

import (
	"context"
	"log/slog"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/clock"
	"github.com/miwnode/miwnode/node/internal/failpoint"
	"github.com/miwnode/miwnode/transport"
)

// Sender is who has sent a message, by its greeting.
type Sender struct {
	NodeID string
	Boot   uint64
}

func SenderOf(peer transport.Identity) Sender { return Sender{peer.NodeID, peer.Boot} }

// Self is who opens this node's session.
type Self struct {
	NodeID     string
	Boot       uint64
	Nonce      string
	InstanceID string
	Zone       string
	Labels     map[string]string
}

func (s Self) Sender() Sender { return Sender{s.NodeID, s.Boot} }

// Config is what the lease side is made of.
type Config struct {
	Self    Self
	Timing  Timing
	Clock   clock.Clock
	Log     *slog.Logger
	Machine *fsm.Machine
	Raft    Leadership
	Peers   Caller
	// RestartProved tells whether every process of the node's earlier boots is
	// gone; asked before each try to open a session. nil means no.
	RestartProved func(ctx context.Context) bool
	// ReplicaErr says why keep-alives must not be confirmed. nil means never.
	ReplicaErr func() error
	// Verify is raft.VerifyLeader, for Defects.VerifyLeaderProof only.
	Verify  func() error
	Defects failpoint.Defects
	Hooks   *failpoint.Hooks // nil: none
	Observe Observer
}

// Observer is told what is worth measuring. Its fields may be nil and must not block.
type Observer struct {
	Renewed    func(took time.Duration) // a keep-alive, from its sending to its confirmation
	Stopped    func(took time.Duration) // a run, from being told to stop to its return
	Overlapped func()                   // two runs of one key, by the leader
	Gap        func(took time.Duration) // between two runs of one key, by the leader
}

func (o Observer) RecordRenewal(took time.Duration) {
	if o.Renewed != nil {
		o.Renewed(took)
	}
}

func (o Observer) RecordStop(took time.Duration) {
	if o.Stopped != nil {
		o.Stopped(took)
	}
}

func (o Observer) RecordGap(took time.Duration) {
	if o.Gap != nil {
		o.Gap(took)
	}
}

func (o Observer) RecordOverlap() {
	if o.Overlapped != nil {
		o.Overlapped()
	}
}

// Timing is the part of node.Timing that the lease protocol uses.
type Timing struct {
	SessionTTL, RenewInterval, Margin, StopBudget, RaftTimeout time.Duration
}
