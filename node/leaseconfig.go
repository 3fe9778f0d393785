package node

import (
	"context"
	"log/slog"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/clock"
	"github.com/miwnode/miwnode/node/internal/failpoint"
	"github.com/miwnode/miwnode/transport"
)

// sender is who has sent a message, by its greeting.
type sender struct {
	nodeID string
	boot   uint64
}

func senderOf(peer transport.Identity) sender { return sender{peer.NodeID, peer.Boot} }

// holder is who opens this node's session.
type holder struct {
	nodeID     string
	boot       uint64
	nonce      string
	instanceID string
	zone       string
	labels     map[string]string
}

func (h holder) sender() sender { return sender{h.nodeID, h.boot} }

// leaseConfig is what the lease side is made of.
type leaseConfig struct {
	self    holder
	timing  leaseTiming
	clock   clock.Clock
	log     *slog.Logger
	machine *fsm.Machine
	lead    leadership
	call    caller
	// restartProved tells whether every process of the node's earlier boots is
	// gone; asked before each try to open a session. nil means no.
	restartProved func(ctx context.Context) bool
	// replicaErr says why keep-alives must not be confirmed. nil means never.
	replicaErr func() error
	// verify is raft.VerifyLeader, for Defects.VerifyLeaderProof only.
	verify  func() error
	defects failpoint.Defects
	seams   *failpoint.Hooks // nil: none
	observe observer
}

// observer is told what is worth measuring. Its fields may be nil and must not block.
type observer struct {
	renewed    func(took time.Duration) // a keep-alive, from its sending to its confirmation
	stopped    func(took time.Duration) // a run, from being told to stop to its return
	overlapped func()                   // two runs of one key, by the leader
	gap        func(took time.Duration) // between two runs of one key, by the leader
}

func (o observer) sawRenewed(took time.Duration) {
	if o.renewed != nil {
		o.renewed(took)
	}
}

func (o observer) sawStopped(took time.Duration) {
	if o.stopped != nil {
		o.stopped(took)
	}
}

func (o observer) sawGap(took time.Duration) {
	if o.gap != nil {
		o.gap(took)
	}
}

func (o observer) sawOverlap() {
	if o.overlapped != nil {
		o.overlapped()
	}
}

// leaseTiming is the part of node.Timing that the lease protocol uses.
type leaseTiming struct {
	SessionTTL, RenewInterval, Margin, StopBudget, RaftTimeout time.Duration
}
