package consensus

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/transport"
)

// Leadership is what the lease side needs of raft.
type Leadership interface {
	// Term is raft's current Term; it is raised before a vote is given.
	Term() uint64
	// Leading tells whether this node leads, and in which term.
	Leading() (term uint64, ok bool)
	// Serving is leading once the term's barrier has been applied.
	Serving() (term uint64, ok bool)
	// Committed is the revision that the replica will have once it has applied every
	// entry that is Committed now.
	Committed() (revision uint64, err error)
	// Leader is the node ID of the known Leader, "" for none.
	Leader() (nodeID string)
	// Voters are the node IDs of the Voters of the newest configuration.
	Voters() []string
	// Apply commits one entry and returns its outcome. fsm.ErrNoQuorum: surely
	// not applied; fsm.ErrUncertain: it may be applied, now or later.
	Apply(ctx context.Context, data []byte) (*fsm.Outcome, error)
	// Changed is closed at the next change of leader, leading or serving.
	Changed() <-chan struct{}
}

// Caller calls a method of another node. Refusals come back as *fsm.Error with
// the code they left with; transport.ErrNotSent marks what surely was not handled.
type Caller interface {
	Call(ctx context.Context, nodeID string, m transport.Method, req, resp proto.Message) error
}

// Methods of the node's RPC. Only append.
const (
	MethodPropose      transport.Method = 1
	MethodKeepAlive    transport.Method = 2
	MethodTerm         transport.Method = 3
	MethodReadIndex    transport.Method = 4
	MethodDiscover     transport.Method = 5
	MethodPromise      transport.Method = 6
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
)

// LeaderCommitFunc commits commands of a leader's term in one entry.
type LeaderCommitFunc func(ctx context.Context, term uint64, ops ...fsm.Op) ([]*fsm.Result, error)

// LeaderRetry is the delay before a leader retries commands of its own.
const LeaderRetry = 50 * time.Millisecond
