package session

import (
	"context"
	"log/slog"

	"golang.org/x/sync/errgroup"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/consensus"
	"github.com/miwnode/miwnode/node/internal/overlap"
	"github.com/miwnode/miwnode/node/internal/propose"
	"github.com/miwnode/miwnode/node/internal/readindex"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// Service is the part of a node that proposes, proves, renews and reads.
type Service struct {
	Proposer   *propose.Proposer
	rounds     *readindex.LeaderVerifier
	lessor     *lessor
	KeepAlives *KeepAlives
	Manager    *Manager
	Runs       *RunRegistry
	Reader     *readindex.Reader
	Detector   *overlap.Detector
	Reporter   *overlap.Reporter
}

func NewService(cfg consensus.Config) Service {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	var l Service
	l.Proposer = propose.New(cfg)
	l.rounds = readindex.NewLeaderVerifier(cfg)
	l.lessor = newLessor(cfg, l.Proposer.CommitAsLeader)
	l.Reader = readindex.NewReader(cfg, l.rounds)
	l.Detector = overlap.NewDetector(cfg, l.Proposer.CommitAsLeader)
	l.Reporter = overlap.NewReporter(cfg, l.Detector)
	l.KeepAlives = newRenewals(cfg, l.rounds, l.lessor, l.Reader)
	l.KeepAlives.runs, l.KeepAlives.witness = l.Reporter, l.Detector
	l.Runs = newSlots(cfg, l.Proposer.Propose)
	l.Runs.runLog = l.Reporter
	l.Manager = newSessionKeeper(cfg, l.Proposer.Propose, l.KeepAlives, l.Runs)
	if cfg.Defects.AcquireTrusts {
		l.Proposer.Granted = l.Manager.granted
	}
	return l
}

// Run owns the goroutines of the lease side until ctx ends. It must run while
// the node leaves, too: the session is renewed until its last run has returned.
func (l Service) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, run := range []func(context.Context) error{
		l.Proposer.Run, l.rounds.Run, l.KeepAlives.run, l.Reader.Run, l.Runs.run, l.Manager.run, l.Manager.sleeps.run, l.Reporter.Run,
	} {
		g.Go(func() error { return run(ctx) })
	}
	return g.Wait()
}

// Applied is the machine's OnApplied: it is called on the apply goroutine and
// blocks for no longer than a map insert.
func (l Service) Applied(o *fsm.Outcome) {
	l.lessor.applied(o)
	l.Runs.applied(o)
	l.Detector.Applied(o)
}

// Serve is the leader's duty of one term, from its barrier until ctx ends.
func (l Service) Serve(ctx context.Context, term uint64) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return l.lessor.serve(ctx, term) })
	g.Go(func() error { return l.Detector.Serve(ctx, term) })
	return g.Wait()
}

// CloseSession ends the node's session by a log entry and opens no other. The
// node calls it when no run is outstanding.
func (l Service) CloseSession(ctx context.Context) error { return l.Manager.close(ctx) }

// The handlers answer peers; what a peer says of itself must fit its greeting.
func (l Service) HandlePropose(ctx context.Context, peer transport.Identity, q *nodepb.ProposeRequest) (*nodepb.ProposeReply, error) {
	return l.Proposer.Handle(ctx, consensus.SenderOf(peer), q)
}

func (l Service) HandleKeepAlive(ctx context.Context, peer transport.Identity, q *nodepb.KeepAliveRequest) (*nodepb.KeepAliveReply, error) {
	return l.KeepAlives.handle(ctx, consensus.SenderOf(peer), q)
}

func (l Service) HandleReportRuns(_ context.Context, peer transport.Identity, q *nodepb.RunReport) (*nodepb.RunReply, error) {
	return l.Detector.Handle(consensus.SenderOf(peer), q)
}

func (l Service) HandleTerm(ctx context.Context, q *nodepb.TermRequest) (*nodepb.TermReply, error) {
	return l.rounds.Handle(ctx, q)
}

func (l Service) HandleReadIndex(ctx context.Context, q *nodepb.ReadIndexRequest) (*nodepb.ReadIndexReply, error) {
	return l.Reader.Handle(ctx, q)
}
