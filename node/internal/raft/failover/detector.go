package failover

import (
	"context"
	"io"
	"log/slog"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/lease/latency"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/internal/platform/sockerr"
	"github.com/miwnode/miwnode/transport"
)

// probeRetry is the first delay after a probe that proved nothing. It doubles each time.
const probeRetry = 2 * time.Millisecond

// Raft is the part of raft that a Detector uses.
type Raft interface {
	Term() uint64
	Leader() string
	Voters() []string
	// LastEntry returns the index and the term of the last entry in the log.
	LastEntry() (index, term uint64)
	// Campaign starts an election unless this node has stopped following in term.
	Campaign(ctx context.Context, term uint64) bool
}

// Detector starts an election when a majority of the voters has seen the leader exit.
type Detector struct {
	ID      string
	Timeout time.Duration // raft's heartbeat timeout
	Latency *latency.Meter
	Log     *slog.Logger
	Raft    Raft
	Peers   protocol.Caller
	Streams *Streams
	// Identify returns the identity of the process at a member's address.
	Identify func(ctx context.Context, id string) (transport.Identity, error)
}

// Run checks on the leader whenever its last connection ends, until ctx is done.
func (d *Detector) Run(ctx context.Context) error {
	for {
		select {
		case peer := <-d.Streams.disconnected:
			term, voters := d.Raft.Term(), d.Raft.Voters()
			if peer.NodeID == d.Raft.Leader() && slices.Contains(voters, d.ID) {
				d.check(ctx, &nodepb.LeaderExitedRequest{Term: term, Leader: peer.NodeID, Boot: peer.Boot}, voters)
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// check campaigns if the leader has exited and this node is the best candidate. Every voter that
// agrees runs its own check, so the candidate needs no instruction from the others.
func (d *Detector) check(ctx context.Context, q *nodepb.LeaderExitedRequest, voters []string) {
	ctx, cancel := context.WithTimeout(ctx, d.Latency.Stretch(d.Timeout))
	defer cancel()
	own, _ := d.Handle(ctx, q) // it never fails
	if !own.Exited || d.poll(ctx, q, voters, own).candidate() != d.ID {
		return
	}
	// A leader that has reconnected during the poll is alive, whatever the others have seen since.
	if !d.Streams.Connected(q.Leader) && d.Raft.Campaign(ctx, q.Term) {
		d.Log.Warn("a majority of the voters saw the leader exit; starting an election", "leader", q.Leader, "term", q.Term)
	}
}

// poll asks the other voters. Once a majority agrees it waits briefly for the rest, so that
// all voters see the same responses and choose the same candidate.
func (d *Detector) poll(ctx context.Context, q *nodepb.LeaderExitedRequest, voters []string, own *nodepb.LeaderExitedReply) poll {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p := poll{term: q.Term, voters: len(voters), responses: map[string]*nodepb.LeaderExitedReply{d.ID: own}}
	var (
		calls sync.WaitGroup
		mu    sync.Mutex
		grace *time.Timer
	)
	for _, id := range voters {
		if id == d.ID || id == q.Leader {
			continue
		}
		calls.Go(func() {
			reply := new(nodepb.LeaderExitedReply)
			if d.Peers.Call(ctx, id, protocol.MethodLeaderExited, q, reply) != nil {
				return // it is down
			}
			mu.Lock()
			defer mu.Unlock()
			if p.responses[id] = reply; grace == nil && p.candidate() != "" {
				grace = time.AfterFunc(d.Latency.Stretch(d.Timeout)/10, cancel)
			}
		})
	}
	calls.Wait()
	if grace != nil {
		grace.Stop()
	}
	return p
}

// Handle reports whether this node has its own evidence that the leader has exited.
func (d *Detector) Handle(ctx context.Context, q *nodepb.LeaderExitedRequest) (*nodepb.LeaderExitedReply, error) {
	ctx, cancel := context.WithTimeout(ctx, d.Latency.Stretch(d.Timeout)/2)
	defer cancel()
	// An exit ends all connections together. One that ends much later is a separate fault.
	together, stop := context.WithTimeout(ctx, d.Latency.Stretch(d.Timeout)/5)
	defer stop()
	reply := &nodepb.LeaderExitedReply{}
	// This node agrees only if it is in the leader's term, the leader's connections have ended, and
	// a probe finds its process gone. A leader that has reconnected during the probe is alive.
	disconnected := d.Raft.Term() == q.Term && d.Streams.awaitDisconnect(together, q.Leader)
	if disconnected && d.probe(ctx, q) && !d.Streams.Connected(q.Leader) {
		reply.Exited = true
		reply.LastIndex, reply.LastTerm = d.Raft.LastEntry()
	}
	reply.Term = d.Raft.Term()
	return reply, nil
}

// probe reports whether the leader's process no longer listens at its address.
func (d *Detector) probe(ctx context.Context, q *nodepb.LeaderExitedRequest) bool {
	for wait := probeRetry; ; wait *= 2 {
		switch found, err := d.Identify(ctx, q.Leader); {
		case err == nil:
			return found.NodeID != q.Leader || found.Boot != q.Boot
		case nothingListens(err):
			return true
		case syncutil.Sleep(ctx, wait) != nil:
			return false
		}
	}
}

// nothingListens reports whether a host refused a connection, or ended it without a response.
// The latter happens while the kernel closes the sockets of a process, and behind a proxy.
func nothingListens(err error) bool {
	return sockerr.Is(err, syscall.ECONNREFUSED, syscall.ECONNRESET, syscall.EPIPE, io.EOF)
}
