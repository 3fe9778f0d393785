package overlap

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/clock"
	"github.com/miwnode/miwnode/node/internal/consensus"
	"github.com/miwnode/miwnode/node/nodepb"
)

const (
	// reportDelay is how long news of runs waits for more to come.
	reportDelay = 50 * time.Millisecond
	// maxReported bounds the runs in one report, maxUnreported those that are
	// over and that no leader has taken yet.
	maxReported   = 1024
	maxUnreported = 8192
	// watchLinger is for how long the clock is looked at after the last run.
	watchLinger = 5 * time.Second
	// pauseMemory is how long a hold-up is spoken of after its end.
	pauseMemory = 2 * time.Second
)

// Reporter tells the leader when the runs of this process began and ended, by
// this node's clock. While nothing runs it says nothing; while nothing changes
// a report is a few numbers on a keep-alive.
//
// What it says must be true for certain. So it looks at the clock all the time
// while something runs: a process that was held up does not know when its work
// ended, and takes back whatever it has said.
type Reporter struct {
	self        consensus.Self
	lead        consensus.Leadership
	call        consensus.Caller
	detector    *Detector
	clock       clock.Clock
	suspend     *clock.SuspendDetector
	log         *slog.Logger
	timeout     time.Duration
	maxSilence  time.Duration // a report goes by itself if none has gone for so long
	maxCheckGap time.Duration // looks further apart than this mean that the process was held up
	wake        chan struct{}

	mu           sync.Mutex
	watching     bool
	lastCheck    time.Duration // last look that an alarm woke it for
	paused       bool          // held up since looked: nothing is believed before the next look
	pauseLength  time.Duration // how long the last hold-up was
	resumed      time.Duration // when that was over
	epoch        uint64
	seq          uint64
	reported     time.Duration        // when the last report was made
	open         map[uint64]*localRun // by run: not over
	pending      []*localRun          // not taken by the leader yet
	sendAt       time.Duration        // when they go by themselves
	failures     int
	inFlight     bool   // a report is under way
	term         uint64 // of the leader that took the last one
	echo         echo
	unechoed     uint64 // newest report with an end in it that was not echoed yet
	lastActivity time.Duration
}

// echo is the answer to a report, which the next report tells of.
type echo struct {
	seq      uint64
	received time.Duration
}

// localRun is a run as the log knows it. Its fields are under the log's mu.
type localRun struct {
	id         uint64
	key        string
	token      uint64
	start, end time.Duration
	over       bool
	unknown    bool // nobody knows when it was over
	pending    bool
	changes    int
}

// report is one on its way.
type report struct {
	Msg     *nodepb.RunReport
	epoch   uint64
	runs    []*localRun
	changes []int // of each run when the report was made
	ends    bool
}

func NewReporter(cfg consensus.Config, detector *Detector) *Reporter {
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
		maxSilence: 2 * cfg.Timing.RenewInterval,
		// Shorter hold-ups do no harm: a run that is made to stop at the end of
		// trust is over a margin before anybody else may begin.
		maxCheckGap: margin / 2,
		wake:        make(chan struct{}, 1),
		open:        map[uint64]*localRun{},
	}
}

func (r *Reporter) notify() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// detectPause tells whether this process was stopped, suspended or starved since the
// last look. If so nothing that it has said counts any more; l.mu is held.
func (r *Reporter) detectPause(now time.Duration) bool {
	if !r.watching || r.paused {
		return r.paused
	}
	_, slept, _ := r.suspend.Check()
	if slept == 0 && now-r.lastCheck <= r.maxCheckGap {
		return false
	}
	r.newEpoch()
	return true
}

// PausedFor is for how long this process was held up, if it has gone on only
// lately; 0 where it was not, or nothing ran.
func (r *Reporter) PausedFor() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.clock.Boot()
	switch {
	case r.watching && r.detectPause(now): // nobody has looked since
		return now - r.lastCheck
	case r.pauseLength > 0 && now-r.resumed < pauseMemory:
		return r.pauseLength
	}
	return 0
}

// newEpoch takes back all that was said; l.mu is held.
func (r *Reporter) newEpoch() {
	r.paused = true
	r.epoch++
	r.echo, r.unechoed = echo{}, 0
	clear(r.open)
	r.pending = nil
}

// Started notes that work begins.
func (r *Reporter) Started(id uint64, key string, token uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.clock.Boot()
	if !r.watching {
		r.watching, r.paused, r.lastCheck = true, false, now
		_, _, _ = r.suspend.Check()
		r.notify()
	}
	if r.lastActivity = now; r.detectPause(now) {
		return // it takes no part: nobody could say whether it had the lease
	}
	run := &localRun{id: id, key: key, token: token, start: now}
	r.open[id] = run
	r.changed(run, now)
}

// Finished notes that work has returned.
func (r *Reporter) Finished(id uint64) { r.close(id, false) }

// Dropped notes that a run is over of which nobody said when its work returned.
func (r *Reporter) Dropped(id uint64) { r.close(id, true) }

func (r *Reporter) close(id uint64, unknown bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	run := r.open[id]
	if run == nil {
		return
	}
	now := r.clock.Boot()
	if r.lastActivity = now; r.detectPause(now) {
		return
	}
	delete(r.open, id)
	run.end, run.over, run.unknown = now, true, unknown
	r.changed(run, now)
}

// changed has r reported; l.mu is held.
func (r *Reporter) changed(run *localRun, now time.Duration) {
	run.changes++
	if run.pending {
		return
	}
	if len(r.pending) >= maxUnreported+len(r.open) {
		// An end that is left out would be taken for a run that goes on.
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

// Report returns what there is to say now, nil for nothing. answered must be
// called with it.
func (r *Reporter) Report() *report {
	r.mu.Lock()
	defer r.mu.Unlock()
	// The instant is read under the lock: what changes after it is later.
	now := r.clock.Boot()
	if r.inFlight || !r.watching || r.detectPause(now) {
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
		x := &nodepb.RunInterval{Run: run.id, Key: run.key, Token: run.token, Start: int64(run.start), Over: run.over, Unknown: run.unknown}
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

// HandleReply takes what became of a report; a nil reply means that nobody took it.
func (r *Reporter) HandleReply(p *report, reply *nodepb.RunReply) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.clock.Boot()
	r.inFlight = false
	if reply == nil {
		r.echo = echo{} // the leader knows of no answer
		r.sendAt = now + 5*consensus.Backoff(r.failures)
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
		// A new leader knows nothing of what the former ones were told, one that slept has forgotten.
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

// Run looks at the clock while something runs, and sends news that no
// keep-alive has carried.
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

// next is when to look again, and whether news are due.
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
	// Without a session there is no keep-alive to travel with, and work that
	// goes on without one is what matters most.
	due := r.reported + r.maxSilence
	if len(r.pending) > 0 {
		due = r.sendAt
	}
	return min(at, due), r.clock.Boot() >= due
}

// checkClock is called when an alarm rings, and then only: a process that is stopped
// hears none, whatever else still moves in it.
func (r *Reporter) checkClock() {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.clock.Boot()
	if r.detectPause(now) {
		r.pauseLength, r.resumed = now-r.lastCheck, now
		r.log.Info("this process was paused; its earlier runs are no longer checked for overlaps", "for", r.pauseLength)
	}
	r.lastCheck, r.paused = now, false
	if len(r.open) == 0 && len(r.pending) == 0 && r.unechoed == 0 && now-r.lastActivity > watchLinger {
		r.watching = false
	}
}

// send has the leader take a report that goes by itself.
func (r *Reporter) send(ctx context.Context, p *report) {
	defer r.notify()
	ctx, cancel := context.WithTimeoutCause(ctx, r.timeout, consensus.ErrSlowLeader)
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
		return reply, r.call.Call(ctx, leader, consensus.MethodReportRuns, msg, reply)
	}
}
