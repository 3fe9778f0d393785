package overlap

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/lease/latency"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

const (
	// reportDelay is how long a change waits for others to share its report.
	reportDelay = 50 * time.Millisecond
	// maxReported limits the runs in one report. maxUnreported limits the finished runs that
	// no leader has accepted yet.
	maxReported   = 1024
	maxUnreported = 8192
	// watchLinger is how long the clock is still watched after the last run.
	watchLinger = 5 * time.Second
	// pauseMemory is how long PausedFor reports a pause after it has ended.
	pauseMemory = 2 * time.Second
)

// Reporter reports to the leader when this process's runs started and finished, on this node's
// clock. It sends nothing while nothing runs. While nothing changes, a report is a few numbers
// attached to a keep-alive.
//
// Reports must be certain, so the reporter checks the clock regularly while anything runs. A
// process that was paused cannot know when its work stopped, so it starts a new epoch, which
// withdraws its earlier reports.
type Reporter struct {
	self        protocol.Self
	lead        protocol.Leadership
	call        protocol.Caller
	detector    *Detector
	clock       clock.Clock
	suspend     *clock.SuspendDetector
	log         *slog.Logger
	timeout     time.Duration
	latency     *latency.Meter
	maxSilence  time.Duration // after this long without a report, one is sent without a keep-alive
	maxCheckGap time.Duration // a longer gap between clock checks means that the process was paused
	wake        chan struct{}

	mu           sync.Mutex
	watching     bool
	lastCheck    time.Duration // the last clock check that a timer triggered
	paused       bool          // paused since lastCheck; nothing is recorded until the next check
	pauseLength  time.Duration // of the last pause
	resumed      time.Duration // when the last pause ended
	epoch        uint64
	seq          uint64
	reported     time.Duration        // when the last report was made
	open         map[uint64]*localRun // unfinished runs of this epoch, by ID
	unfinished   map[uint64]bool      // of all epochs; PausedFor must work for them too
	pending      []*localRun          // changes that the leader has not accepted yet
	sendAt       time.Duration        // when pending is sent without a keep-alive
	resting      int                  // calls of Rest that are not done
	failures     int
	inFlight     bool
	term         uint64 // of the leader that accepted the last report
	echo         echo
	unechoed     uint64 // the newest report that ended a run and has not been echoed
	lastActivity time.Duration
}

// echo records when the reply to a report arrived. The next report carries it, which completes
// a round trip for the leader.
type echo struct {
	seq      uint64
	received time.Duration
}

// localRun is a run in this process. Reporter.mu guards its fields.
type localRun struct {
	id         uint64
	key        string
	token      uint64
	start, end time.Duration
	over       bool
	unknown    bool // the time at which it finished is unknown
	rests      bool // see Reporter.Rest
	pending    bool
	changes    int
}

// report is a report in flight.
type report struct {
	Msg     *nodepb.RunReport
	epoch   uint64
	runs    []*localRun
	changes []int // of each run when the report was made
	ends    bool
}

// NewReporter returns a Reporter that reports to detector when this node leads.
func NewReporter(cfg protocol.Config, detector *Detector) *Reporter {
	margin := max(cfg.Timing.Margin, cfg.Timing.SessionTTL/10)
	return &Reporter{
		self:       cfg.Self,
		lead:       cfg.Raft,
		call:       cfg.Peers,
		detector:   detector,
		clock:      cfg.Clock,
		suspend:    clock.NewSuspendDetector(cfg.Clock),
		log:        cfg.Log,
		timeout:    2 * cfg.Timing.RaftTimeout,
		latency:    cfg.Latency,
		maxSilence: 2 * cfg.Timing.RenewInterval,
		// Shorter pauses are harmless: a run that is forced to stop at the end of validity is
		// over one margin before another may start.
		maxCheckGap: margin / 2,
		wake:        make(chan struct{}, 1),
		open:        map[uint64]*localRun{},
		unfinished:  map[uint64]bool{},
	}
}

func (r *Reporter) notify() {
	syncutil.Notify(r.wake)
}

// readClock returns the current instant and whether this process was stopped, suspended or
// starved since the last clock check. If it was, a new epoch starts. r.mu must be held.
func (r *Reporter) readClock() (now time.Duration, paused bool) {
	if !r.watching || r.paused {
		return r.clock.Boot(), r.paused
	}
	now, slept, _ := r.suspend.Check()
	if slept == 0 && now-r.lastCheck <= r.maxCheckGap {
		return now, false
	}
	r.newEpoch()
	return now, true
}

// PausedFor returns how long this process was paused, if it resumed recently. It returns 0 if
// there was no such pause or nothing was running.
func (r *Reporter) PausedFor() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.pausedFor(r.readClock())
}

// pausedFor is PausedFor for a result of readClock. r.mu must be held.
func (r *Reporter) pausedFor(now time.Duration, paused bool) time.Duration {
	switch {
	case r.watching && paused: // no clock check since the pause
		return now - r.lastCheck
	case r.pauseLength > 0 && now-r.resumed < pauseMemory:
		return r.pauseLength
	}
	return 0
}

// newEpoch withdraws all earlier reports. r.mu must be held.
func (r *Reporter) newEpoch() {
	r.paused = true
	r.epoch++
	r.echo, r.unechoed = echo{}, 0
	clear(r.open)
	r.pending = nil
}

// Started records that a run's work has started, and returns the current instant.
func (r *Reporter) Started(id uint64, key string, token uint64) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.watching {
		r.watching, r.paused, r.lastCheck = true, false, r.clock.Boot()
		_, _, _ = r.suspend.Check()
		r.notify()
	}
	now, paused := r.readClock()
	r.unfinished[id] = true
	if r.lastActivity = now; paused {
		return now // ignore the run: it is unknown whether it still had the lease
	}
	run := &localRun{id: id, key: key, token: token, start: now}
	r.open[id] = run
	r.changed(run, now)
	return now
}

// Rest records, before Finished, that the time after a run is not a gap in its work. The reporter
// keeps detecting pauses until done is called.
func (r *Reporter) Rest(id uint64) (done func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if run := r.open[id]; run != nil {
		run.rests = true
	}
	r.resting++
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.resting--
	}
}

// Finished records that a run's work has returned. It returns the current instant and what
// PausedFor would.
func (r *Reporter) Finished(id uint64) (now, pausedFor time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now, paused := r.readClock()
	r.close(id, now, false)
	return now, r.pausedFor(now, paused)
}

// Dropped records that a run is over. Unless Finished was called, the time at which its work
// returned is unknown.
func (r *Reporter) Dropped(id uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.unfinished[id] {
		now, _ := r.readClock()
		r.close(id, now, true)
	}
}

// close ends a run, and reports that unless it belongs to an earlier epoch. r.mu must be held.
func (r *Reporter) close(id uint64, now time.Duration, unknown bool) {
	if r.unfinished[id] {
		delete(r.unfinished, id)
		r.lastActivity = now
	}
	run := r.open[id]
	if run == nil {
		return
	}
	delete(r.open, id)
	run.end, run.over, run.unknown = now, true, unknown
	r.changed(run, now)
}

// changed queues run for the next report. r.mu must be held.
func (r *Reporter) changed(run *localRun, now time.Duration) {
	run.changes++
	if run.pending {
		return
	}
	if len(r.pending) >= maxUnreported+len(r.open) {
		// If only this end were dropped, the leader would assume that the run continues.
		r.newEpoch()
		r.paused = false
		return
	}
	run.pending = true
	if r.pending = append(r.pending, run); len(r.pending) == 1 {
		r.sendAt = max(r.sendAt, now+reportDelay)
		r.notify()
	}
}

// Report returns the next report, or nil if there is none to send. The caller must pass a
// non-nil report to HandleReply.
func (r *Reporter) Report() *report {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.inFlight || !r.watching {
		return nil
	}
	// Read the clock under the lock, so that any change missing from the report is later.
	now, paused := r.readClock()
	if paused {
		return nil
	}
	r.seq++
	r.reported = now
	p := &report{epoch: r.epoch, Msg: &nodepb.RunReport{
		Term: r.term, Seq: r.seq, Epoch: r.epoch, Sent: int64(now),
		EchoSeq: r.echo.seq, EchoReceived: int64(r.echo.received),
	}}
	p.runs = slices.Clone(r.pending[:min(len(r.pending), maxReported)])
	p.Msg.Partial = len(p.runs) < len(r.pending)
	for _, run := range p.runs {
		p.changes = append(p.changes, run.changes)
		p.ends = p.ends || run.over
		x := &nodepb.RunInterval{Run: run.id, Key: run.key, Token: run.token, Start: int64(run.start), Over: run.over, Unknown: run.unknown, Rests: run.rests}
		if run.over {
			x.End = int64(run.end)
		}
		p.Msg.Runs = append(p.Msg.Runs, x)
	}
	if len(p.runs) > 0 {
		p.Msg.InstanceId = r.self.InstanceID
	}
	r.inFlight = true
	return p
}

// HandleReply processes the leader's reply to p. A nil reply means that no leader accepted the
// report.
func (r *Reporter) HandleReply(p *report, reply *nodepb.RunReply) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.clock.Boot()
	r.inFlight = false
	if reply == nil {
		r.echo = echo{} // there is no reply to echo
		r.sendAt = now + 5*protocol.Backoff(r.failures)
		r.failures++
		return
	}
	r.failures, r.sendAt = 0, now
	if p.epoch != r.epoch {
		return
	}
	r.echo = echo{seq: p.Msg.Seq, received: now}
	if p.ends {
		r.unechoed = p.Msg.Seq
	} else if p.Msg.EchoSeq >= r.unechoed {
		r.unechoed = 0
	}
	for i, run := range p.runs {
		if run.changes == p.changes[i] {
			run.pending = false
		}
	}
	r.pending = slices.DeleteFunc(r.pending, func(run *localRun) bool { return !run.pending })
	if reply.Term != r.term || reply.Again {
		// A new leader has no earlier reports, and a leader that was suspended has discarded
		// them.
		r.term = reply.Term
		for _, run := range r.open {
			if !run.pending {
				run.pending = true
				r.pending = append(r.pending, run)
			}
		}
	}
	if len(r.pending) > 0 {
		r.sendAt = now + reportDelay
		r.notify()
	}
}

// Run checks the clock while anything runs, and sends the reports that no keep-alive has
// carried. It returns when ctx is done.
func (r *Reporter) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	timer := r.clock.NewTimer()
	defer timer.Stop()
	for {
		next, send := r.next()
		if send {
			if p := r.Report(); p != nil {
				wg.Go(func() { r.send(ctx, p) })
			}
		}
		if next == never {
			timer.Stop()
		} else {
			timer.SetAt(next)
		}
		select {
		case <-timer.C():
			r.checkClock()
		case <-r.wake:
		case <-ctx.Done():
			return nil
		}
	}
}

// next returns when to wake next, and whether a report is due.
func (r *Reporter) next() (at time.Duration, send bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.watching {
		return never, false
	}
	at = r.lastCheck + r.maxCheckGap/2
	if r.inFlight || r.paused {
		return at, false
	}
	// Without a session there is no keep-alive to carry a report, and work that continues
	// without a session is the most important to report.
	due := r.reported + r.maxSilence
	if len(r.pending) > 0 {
		due = r.sendAt
	}
	return min(at, due), r.clock.Boot() >= due
}

// checkClock must be called only when the timer fires. A stopped process gets no timer events,
// even if other calls still reach the reporter, as they do under a frozen test clock.
func (r *Reporter) checkClock() {
	r.mu.Lock()
	defer r.mu.Unlock()
	now, paused := r.readClock()
	if paused {
		r.pauseLength, r.resumed = now-r.lastCheck, now
		if !r.latency.Slow() { // a lack of CPU has its own message
			r.log.Info("this process was paused; its earlier runs are no longer checked for overlaps", "for", r.pauseLength)
		}
	}
	r.lastCheck, r.paused = now, false
	// A pause must be noticed for as long as it can affect a report: until every run has finished,
	// and the leader has the round trip that it needs to map the last finish to its clock.
	idle := len(r.unfinished) == 0 && r.resting == 0
	allReported := len(r.pending) == 0 && r.unechoed == 0
	if idle && allReported && now-r.lastActivity > watchLinger {
		r.watching = false
	}
}

// send sends a report without a keep-alive.
func (r *Reporter) send(ctx context.Context, p *report) {
	defer r.notify()
	ctx, cancel := context.WithTimeoutCause(ctx, r.latency.Stretch(r.timeout), protocol.ErrSlowLeader)
	defer cancel()
	reply, err := r.deliver(ctx, p.Msg)
	if err != nil {
		r.log.Debug("sending the run report failed", "error", err)
		reply = nil
	}
	r.HandleReply(p, reply)
}

func (r *Reporter) deliver(ctx context.Context, msg *nodepb.RunReport) (*nodepb.RunReply, error) {
	switch leader := r.lead.Leader(); leader {
	case "":
		return nil, fsm.Errorf(fsm.CodeNotReady, "no leader is known")
	case r.self.NodeID:
		return r.detector.Handle(r.self.Sender(), msg)
	default:
		reply := new(nodepb.RunReply)
		return reply, r.call.Call(ctx, leader, protocol.MethodReportRuns, msg, reply)
	}
}
