package downtime

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/lease/propose"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

const (
	// batchDelay is how long a change waits for others to share its command.
	batchDelay = 100 * time.Millisecond
	// commitTimeout limits one attempt to commit.
	commitTimeout = 2 * time.Second
	// maxPending limits the grants whose times wait to be committed. The downtime around
	// further ones is unknown or a bound.
	maxPending = 64 << 10
)

// Recorder collects the times of runs and commits them as fsm.RecordRuns.
type Recorder struct {
	self     protocol.Self
	lead     protocol.Leadership
	machine  *fsm.Machine
	propose  propose.Func
	clock    clock.Clock
	log      *slog.Logger
	paused   func() time.Duration // not 0 if this process has just resumed from a pause
	interval time.Duration        // least time between two exchanges of activities
	file     string
	wake     chan struct{}         // capacity 1; there may be something to commit
	save     chan *nodepb.Activity // capacity 1; to be written to file
	flushing chan struct{}         // capacity 1; held during a flush

	mu     sync.Mutex
	shared sharedClock

	// This node's own runs.
	grants  map[uint64]*grant // by token, until the stop is committed
	unsent  map[uint64]*grant // those whose start is not committed
	idle    map[uint64]*grant // those that are not running
	alive   time.Duration     // the last instant at which the others were certainly running
	shareAt time.Duration     // earliest next exchange of activities

	// Other holders.
	term    uint64                      // the term being served, or 0
	view    *fsm.View                   // the replica before the entry being applied
	nodes   map[string]*nodepb.Activity // by instance ID
	clients map[string]*client          // by session ID
	pruneAt time.Duration
	pending []*fsmpb.GrantRuns
	starts  map[uint64]*fsmpb.RunTimes // by token: those in pending that lack a stop and that no flush has seen
}

// New returns a Recorder. paused returns how long this process was paused, if it has only just
// resumed.
func New(cfg protocol.Config, propose propose.Func, paused func() time.Duration) *Recorder {
	return &Recorder{
		self: cfg.Self, lead: cfg.Raft, machine: cfg.Machine, propose: propose, clock: cfg.Clock, log: cfg.Log,
		paused: paused, interval: cfg.Timing.RenewInterval / 4, file: cfg.ActivityFile,
		wake: make(chan struct{}, 1), save: make(chan *nodepb.Activity, 1), flushing: make(chan struct{}, 1),
		shared: newSharedClock(cfg.Clock, cfg.Timing.RenewInterval),
		grants: map[uint64]*grant{}, unsent: map[uint64]*grant{}, idle: map[uint64]*grant{},
		view: cfg.Machine.View(), nodes: map[string]*nodepb.Activity{}, clients: map[string]*client{},
		starts: map[uint64]*fsmpb.RunTimes{},
	}
}

func (r *Recorder) notify() {
	syncutil.Notify(r.wake)
}

// Run commits the collected times until ctx is done.
func (r *Recorder) Run(ctx context.Context) error {
	previous := readActivity(r.file)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { r.saveActivities(ctx) })
	if previous != nil {
		wg.Go(func() { r.recordPreviousBoot(ctx, previous) })
	}
	for {
		select {
		case <-r.wake:
		case <-ctx.Done():
			return nil
		}
		if clock.Sleep(ctx, r.clock, batchDelay) != nil {
			return nil
		}
		if err := r.flush(ctx, false); err != nil {
			r.log.Debug("recording the times of runs failed; retrying", "error", err)
			r.notify()
		}
	}
}

// Flush commits all that is left, when the node will start no further run.
func (r *Recorder) Flush(ctx context.Context) error { return r.flush(ctx, true) }

// flush commits what is due. Committing a time twice does no harm.
func (r *Recorder) flush(ctx context.Context, final bool) error {
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	select {
	case r.flushing <- struct{}{}:
		defer func() { <-r.flushing }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	view := r.machine.View()
	r.mu.Lock()
	clear(r.starts)
	others := len(r.pending)
	all := slices.Concat(r.dueRuns(view, final), r.pending)
	r.mu.Unlock()

	own := len(all) - others
	for batch := range slices.Chunk(all, fsm.MaxRecordedGrants) {
		if _, err := r.propose(ctx, &fsm.RecordRuns{Grants: batch}); err != nil {
			return err
		}
		n := min(own, len(batch))
		own -= n
		r.mu.Lock()
		r.committed(batch[:n])
		r.pending = slices.Delete(r.pending, 0, len(batch)-n)
		r.mu.Unlock()
	}
	return nil
}

// add queues the start or the stop of another holder's grant. A stop shares the record of its
// start if that is still waiting. r.mu must be held.
func (r *Recorder) add(key string, token uint64, times *fsmpb.RunTimes) {
	if start := r.starts[token]; start != nil && times.Stopped != nil {
		start.Stopped, start.Bound = times.Stopped, times.Bound
		delete(r.starts, token)
		return
	}
	if len(r.pending) >= maxPending {
		return
	}
	r.pending = append(r.pending, &fsmpb.GrantRuns{Key: key, Token: token, Times: times})
	if times.Stopped == nil {
		r.starts[token] = times
	}
	r.notify()
}
