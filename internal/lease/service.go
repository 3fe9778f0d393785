package lease

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/lease/downtime"
	"github.com/miwnode/miwnode/internal/lease/overlap"
	"github.com/miwnode/miwnode/internal/lease/propose"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/lease/readindex"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// Service bundles the parts of a node that renew and expire sessions, track runs, detect
// overlaps and record downtime.
type Service struct {
	lessor     *lessor
	KeepAlives *KeepAlives
	Holder     *Holder
	Detector   *overlap.Detector
	Reporter   *overlap.Reporter
	Downtime   *downtime.Recorder
}

// Proposer commits the commands of a Service. *propose.Proposer implements it, and documents the methods.
type Proposer interface {
	Propose(ctx context.Context, op fsm.Op, opts ...propose.Option) (*fsm.Result, error)
	CommitAsLeader(ctx context.Context, term uint64, ops ...fsm.Op) ([]*fsm.Result, error)
}

// NewService creates and connects the parts. The caller runs the service, the proposer and the
// reader.
func NewService(cfg protocol.Config, proposer Proposer, reader *readindex.Reader) Service {
	var s Service
	s.lessor = newLessor(cfg, proposer.CommitAsLeader)
	s.Detector = overlap.NewDetector(cfg, proposer.CommitAsLeader)
	s.Reporter = overlap.NewReporter(cfg, s.Detector)
	s.Downtime = downtime.New(cfg, proposer.Propose, s.Reporter.PausedFor)
	s.KeepAlives = newKeepAlives(cfg, s.lessor, reader)
	s.KeepAlives.reporter, s.KeepAlives.detector, s.KeepAlives.downtime = s.Reporter, s.Detector, s.Downtime
	s.Holder = newHolder(cfg, proposer.Propose, s.KeepAlives)
	s.Holder.Runs.reporter, s.Holder.Runs.downtime = s.Reporter, s.Downtime
	return s
}

// Run runs the service's goroutines until ctx is done. It must keep running while the node
// leaves, because the session is renewed until its last run has returned.
func (s Service) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, run := range []func(context.Context) error{
		s.KeepAlives.run, s.Holder.Runs.run, s.Holder.run, s.Holder.watchDrain, s.Holder.suspendLog.run, s.Reporter.Run, s.Downtime.Run,
	} {
		g.Go(func() error { return run(ctx) })
	}
	return g.Wait()
}

// Applied is the state machine's OnApplied callback. It is called on the apply goroutine and
// blocks no longer than a map insert.
func (s Service) Applied(o *fsm.Outcome) {
	s.lessor.applied(o)
	s.Holder.Runs.applied(o)
	s.Detector.Applied(o)
	s.Downtime.Applied(o)
}

// Serve runs the leader's tasks for one term. Call it once the term's barrier is applied; it
// returns when ctx is done.
func (s Service) Serve(ctx context.Context, term uint64) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return s.lessor.serve(ctx, term) })
	g.Go(func() error { return s.Detector.Serve(ctx, term) })
	g.Go(func() error { return s.Downtime.Serve(ctx, term) })
	return g.Wait()
}

// RestartGrantBar makes the leader count the time of a bar on all grants from now.
func (s Service) RestartGrantBar() { s.lessor.restartGrantBar() }

// flushTimeout limits how long a node that shuts down tries to record its last runs.
const flushTimeout = 500 * time.Millisecond

// CloseSession closes the node's session with a log entry and opens no other. The node calls
// it when no run is outstanding.
func (s Service) CloseSession(ctx context.Context) error {
	flush, cancel := context.WithTimeout(ctx, flushTimeout)
	defer cancel()
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { _ = s.Downtime.Flush(flush) }) // on failure the history lacks some times
	return s.Holder.close(ctx)
}

// HandleKeepAlive renews the sessions in a peer's request.
func (s Service) HandleKeepAlive(ctx context.Context, peer transport.Identity, q *nodepb.KeepAliveRequest) (*nodepb.KeepAliveReply, error) {
	return s.KeepAlives.handle(ctx, protocol.SenderOf(peer), q)
}

// HandleReportRuns passes a peer's run report to the overlap detector.
func (s Service) HandleReportRuns(_ context.Context, peer transport.Identity, q *nodepb.RunReport) (*nodepb.RunReply, error) {
	return s.Detector.Handle(protocol.SenderOf(peer), q)
}
