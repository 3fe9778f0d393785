package protocol

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/transport"
)

// Leadership is the part of raft that the lease protocol uses.
type Leadership interface {
	// Term returns raft's current term. Raft raises it before it grants a vote.
	Term() uint64
	// Leading reports whether this node is the leader, and in which term.
	Leading() (term uint64, ok bool)
	// Serving is like Leading, but true only once the term's barrier is applied.
	Serving() (term uint64, ok bool)
	// Committed returns the revision that the replica will have once it has applied every
	// entry that is committed now.
	Committed() (revision uint64, err error)
	// Leader returns the node ID of the known leader, or "".
	Leader() (nodeID string)
	// Voters returns the node IDs of the voters in the newest configuration.
	Voters() []string
	// Apply commits one entry and returns its outcome. After fsm.ErrNoQuorum the entry is
	// definitely not applied; after fsm.ErrUncertain it may be, now or later.
	Apply(ctx context.Context, data []byte) (*fsm.Outcome, error)
	// Changed returns a channel that is closed at the next change of Leader, Leading or
	// Serving.
	Changed() <-chan struct{}
}

// Caller calls a method on another node. A refusal is returned as an *fsm.Error with its
// original code. transport.ErrNotSent marks a call that was definitely not handled.
type Caller interface {
	Call(ctx context.Context, nodeID string, m transport.Method, req, resp proto.Message) error
}

// The node's RPC methods. The numbers are part of the wire protocol: only append.
const (
	MethodPropose      transport.Method = 1
	MethodKeepAlive    transport.Method = 2
	MethodTerm         transport.Method = 3
	MethodReadIndex    transport.Method = 4
	MethodDiscover     transport.Method = 5
	MethodCommitment   transport.Method = 6
	MethodJoin         transport.Method = 7
	MethodStepDown     transport.Method = 8
	MethodCloseCrashed transport.Method = 9
	MethodReportRuns   transport.Method = 10
	MethodReadArtifact transport.Method = 11
	MethodKeepArtifact transport.Method = 12
	MethodChecksum     transport.Method = 13
	MethodSettle       transport.Method = 14
	MethodLeave        transport.Method = 15
	MethodRemoveMember transport.Method = 16
	MethodLeaderExited transport.Method = 17
	MethodSubscribe    transport.Method = 18
	MethodCompare      transport.Method = 19
	MethodAttention    transport.Method = 20
	MethodClock        transport.Method = 21
	MethodUpgrade      transport.Method = 22
	MethodDelay        transport.Method = 23
	MethodSurvey       transport.Method = 24
	MethodRecover      transport.Method = 25
	MethodDialBack     transport.Method = 26
	MethodReplica      transport.Method = 27
	MethodWorkerOutput transport.Method = 28
)

// LeaderCommitFunc commits a leader's own commands in one entry, and only in the given term.
type LeaderCommitFunc func(ctx context.Context, term uint64, ops ...fsm.Op) ([]*fsm.Result, error)

// LeaderRetry is the delay before a leader retries commands of its own.
const LeaderRetry = 50 * time.Millisecond
