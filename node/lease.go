package node

import (
	"context"
	"log/slog"

	"golang.org/x/sync/errgroup"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/consensus"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// leaseSide is the part of a node that proposes, proves, renews and reads.
type leaseSide struct {
	proposer *proposer
	rounds   *rounds
	lessor   *lessor
	renewals *renewals
	keeper   *sessionKeeper
	slots    *slots
	reader   *reader
	witness  *witness
	runs     *runLog
}

func newLeaseSide(cfg consensus.Config) leaseSide {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	var l leaseSide
	l.proposer = newProposer(cfg)
	l.rounds = newRounds(cfg)
	l.lessor = newLessor(cfg, l.proposer.duty)
	l.reader = newReader(cfg, l.rounds)
	l.witness = newWitness(cfg, l.proposer.duty)
	l.runs = newRunLog(cfg, l.witness)
	l.renewals = newRenewals(cfg, l.rounds, l.lessor, l.reader)
	l.renewals.runs, l.renewals.witness = l.runs, l.witness
	l.slots = newSlots(cfg, l.proposer.propose)
	l.slots.runLog = l.runs
	l.keeper = newSessionKeeper(cfg, l.proposer.propose, l.renewals, l.slots)
	if cfg.Defects.AcquireTrusts {
		l.proposer.granted = l.keeper.granted
	}
	return l
}

// run owns the goroutines of the lease side until ctx ends. It must run while
// the node leaves, too: the session is renewed until its last run has returned.
func (l leaseSide) run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, run := range []func(context.Context) error{
		l.proposer.run, l.rounds.run, l.renewals.run, l.reader.run, l.slots.run, l.keeper.run, l.keeper.sleeps.run, l.runs.run,
	} {
		g.Go(func() error { return run(ctx) })
	}
	return g.Wait()
}

// applied is the machine's OnApplied: it is called on the apply goroutine and
// blocks for no longer than a map insert.
func (l leaseSide) applied(o *fsm.Outcome) {
	l.lessor.applied(o)
	l.slots.applied(o)
	l.witness.applied(o)
}

// serve is the leader's duty of one term, from its barrier until ctx ends.
func (l leaseSide) serve(ctx context.Context, term uint64) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return l.lessor.serve(ctx, term) })
	g.Go(func() error { return l.witness.serve(ctx, term) })
	return g.Wait()
}

// closeSession ends the node's session by a log entry and opens no other. The
// node calls it when no run is outstanding.
func (l leaseSide) closeSession(ctx context.Context) error { return l.keeper.close(ctx) }

// The handlers answer peers; what a peer says of itself must fit its greeting.
func (l leaseSide) handlePropose(ctx context.Context, peer transport.Identity, q *nodepb.ProposeRequest) (*nodepb.ProposeReply, error) {
	return l.proposer.handle(ctx, consensus.SenderOf(peer), q)
}

func (l leaseSide) handleKeepAlive(ctx context.Context, peer transport.Identity, q *nodepb.KeepAliveRequest) (*nodepb.KeepAliveReply, error) {
	return l.renewals.handle(ctx, consensus.SenderOf(peer), q)
}

func (l leaseSide) handleReportRuns(_ context.Context, peer transport.Identity, q *nodepb.RunReport) (*nodepb.RunReply, error) {
	return l.witness.handle(consensus.SenderOf(peer), q)
}

func (l leaseSide) handleTerm(ctx context.Context, q *nodepb.TermRequest) (*nodepb.TermReply, error) {
	return l.rounds.handle(ctx, q)
}

func (l leaseSide) handleReadIndex(ctx context.Context, q *nodepb.ReadIndexRequest) (*nodepb.ReadIndexReply, error) {
	return l.reader.handle(ctx, q)
}
