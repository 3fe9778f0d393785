package readindex

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/lease/latency"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

// Consistency specifies how fresh a read must be. The zero value is Local.
type Consistency struct {
	kind readKind
	max  time.Duration
}

type readKind uint8

const (
	readLocal readKind = iota
	readBounded
	readLinearizable
)

var (
	// Local reads the replica as it is, without waiting, once it has been loaded.
	Local = Consistency{}
	// Linearizable reads a state that includes every write acknowledged on any node before the
	// call.
	Linearizable = Consistency{kind: readLinearizable}
)

// Bounded reads a state that includes every write acknowledged more than d ago.
func Bounded(d time.Duration) Consistency { return Consistency{kind: readBounded, max: max(0, d)} }

// Freshness is converted to node.Freshness, which describes the fields.
type Freshness struct {
	Revision uint64
	Age      time.Duration
}

// NotServingError returns the error for a read on a node whose state machine has halted.
func NotServingError(cause error) error {
	return fsm.Errorf(fsm.CodeNotReady, "this node no longer serves reads: %v", cause)
}

// Reader serves reads from the local replica, waiting until it is as fresh as requested.
type Reader struct {
	self      string
	lead      protocol.Leadership
	call      protocol.Caller
	clock     clock.Clock
	machine   *fsm.Machine
	Verifier  *LeaderVerifier
	timeout   time.Duration
	latency   *latency.Meter
	index     *flightGroup[uint64]
	leaderCtx *protocol.LeaderContext

	mu      sync.Mutex
	known   bool
	fresh   time.Duration // the replica includes every write acknowledged before this instant
	pending []coverage    // revisions that the replica has yet to reach, in order
}

// coverage records a revision that includes every write acknowledged before a given instant.
type coverage struct {
	at       time.Duration
	revision uint64
}

// NewReader returns a Reader. The caller must run it and its Verifier.
func NewReader(cfg protocol.Config) *Reader {
	rd := &Reader{
		self:      cfg.Self.NodeID,
		lead:      cfg.Raft,
		call:      cfg.Peers,
		clock:     cfg.Clock,
		machine:   cfg.Machine,
		Verifier:  NewLeaderVerifier(cfg),
		timeout:   cfg.Timing.RaftTimeout,
		latency:   cfg.Latency,
		leaderCtx: protocol.NewLeaderContext(cfg.Raft),
	}
	rd.index = newFlightGroup(rd.fetchIndex)
	return rd
}

// Run waits until ctx is done, then fails the reads that wait for the leader.
func (r *Reader) Run(ctx context.Context) error {
	r.leaderCtx.Watch(ctx)
	r.index.stop(fsm.Errorf(fsm.CodeClosing, "the node has stopped"))
	return nil
}

// Read returns a view of the replica once it is as fresh as c requires.
func (r *Reader) Read(ctx context.Context, c Consistency) (*fsm.View, Freshness, error) {
	if err := r.machine.Halted(); err != nil {
		return nil, Freshness{}, NotServingError(err)
	}
	if c.kind == readLocal {
		v := r.machine.View()
		return v, Freshness{Revision: v.Revision(), Age: r.Age(v)}, nil
	}
	if c.kind == readBounded {
		v := r.machine.View()
		if age := r.Age(v); age >= 0 && age <= c.max {
			return v, Freshness{Revision: v.Revision(), Age: age}, nil
		}
	}
	for try := 0; ; try++ {
		began := r.clock.Boot()
		revision, err := r.index.do(ctx)
		switch {
		case err == nil:
			err := r.machine.Wait(ctx, revision)
			if halted := r.machine.Halted(); halted != nil {
				return nil, Freshness{}, NotServingError(halted)
			}
			if err != nil {
				return nil, Freshness{}, protocol.Canceled(ctx, "the local replica lags behind")
			}
			r.Covers(began, revision)
			v := r.machine.View()
			return v, Freshness{Revision: v.Revision(), Age: max(0, r.clock.Boot()-began)}, nil
		case errors.Is(err, fsm.ErrClosing):
			return nil, Freshness{}, err
		case ctx.Err() != nil:
			return nil, Freshness{}, protocol.Canceled(ctx, "no leader confirmed the read")
		}
		if protocol.WaitRetry(ctx, r.clock, r.lead, try) != nil {
			return nil, Freshness{}, protocol.Canceled(ctx, "no leader confirmed the read: "+err.Error())
		}
	}
}

// fetchIndex gets the read index from the leader, once for all waiting reads.
func (r *Reader) fetchIndex() (uint64, error) {
	ctx, cancel := r.latency.WithTimeout(r.leaderCtx.Context(), 2, r.timeout, protocol.ErrSlowLeader)
	defer cancel()
	switch leader := r.lead.Leader(); leader {
	case "":
		return 0, fsm.Errorf(fsm.CodeNotReady, "no leader is known")
	case r.self:
		return r.verifiedIndex(ctx)
	default:
		var reply nodepb.ReadIndexReply
		if err := r.call.Call(ctx, leader, protocol.MethodReadIndex, &nodepb.ReadIndexRequest{}, &reply); err != nil {
			return 0, err
		}
		return reply.Revision, nil
	}
}

// Handle returns the read index to a peer. It fails unless this node leads.
func (r *Reader) Handle(ctx context.Context, _ *nodepb.ReadIndexRequest) (*nodepb.ReadIndexReply, error) {
	revision, err := r.verifiedIndex(ctx)
	if err != nil {
		return nil, err
	}
	return &nodepb.ReadIndexReply{Revision: revision}, nil
}

// verifiedIndex returns the revision that was committed when the request arrived, once a
// quorum has confirmed that this node was the leader then. The applied revision is not enough:
// a follower may have applied more and shown it to a reader.
func (r *Reader) verifiedIndex(ctx context.Context) (uint64, error) {
	if err := r.machine.Halted(); err != nil {
		return 0, NotServingError(err)
	}
	term, ok := r.lead.Serving()
	if !ok {
		return 0, protocol.NotLeaderError()
	}
	revision, err := r.lead.Committed()
	if err != nil {
		return 0, err
	}
	return revision, r.Verifier.Verify(ctx, term)
}

// Covers records that revision includes every write acknowledged before the instant at.
func (r *Reader) Covers(at time.Duration, revision uint64) {
	have := r.machine.View().Revision()
	r.mu.Lock()
	defer r.mu.Unlock()
	if have >= revision {
		r.freshen(at)
		return
	}
	// Keep the one that the replica will reach first, and the newest.
	if len(r.pending) == 2 {
		r.pending = r.pending[:1]
	}
	r.pending = append(r.pending, coverage{at, revision})
}

func (r *Reader) freshen(at time.Duration) {
	if !r.known || at > r.fresh {
		r.known, r.fresh = true, at
	}
}

// Age returns how stale v may be, or a negative value if that is unknown.
func (r *Reader) Age(v *fsm.View) time.Duration {
	now := r.clock.Boot()
	r.mu.Lock()
	defer r.mu.Unlock()
	for len(r.pending) > 0 && r.pending[0].revision <= v.Revision() {
		r.freshen(r.pending[0].at)
		r.pending = r.pending[1:]
	}
	if !r.known {
		return -1
	}
	return max(0, now-r.fresh)
}
