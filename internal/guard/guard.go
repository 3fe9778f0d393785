//go:build linux

package guard

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/platform/runqueue"
)

const (
	readyTimeout  = 10 * time.Second       // for a new guard process to report that it is ready
	relaunchFirst = 50 * time.Millisecond  // first interval between attempts to replace a dead guard
	relaunchLast  = 5 * time.Second        // longest such interval
	hungGrace     = 300 * time.Millisecond // for a guard to respond once commands should be stopping
	busyGrace     = 2 * time.Second        // past KillAt, for a guard that is waiting for the CPU
	pingInterval  = time.Second            // between pings of a guard whose commands are past StopAt
	maxStarting   = 64                     // commands sent to the guard and not yet started; bounds its memory and descriptors
	hardStopRound = 5 * time.Second        // between error logs about commands that have not exited
)

// Guard is the owner's handle on its guard process. Create one with Start and stop it with
// Close.
type Guard struct {
	terminations     atomic.Uint64
	cfg              Config
	style            logStyle
	mark             string // used if there is no data directory, which has its own mark
	startDir         string // the working directory at Start, or ""
	warnNoWorkDir    sync.Once
	runs             atomic.Uint64
	seqs             atomic.Uint64
	gone             chan struct{}  // closed when the guard and all its commands have exited
	deadlinesChanged chan struct{}  // capacity 1
	quit             chan struct{}  // closed by Close
	starting         chan struct{}  // one element for each command that is being started
	jobs             sync.WaitGroup // job control goroutines
	census           census

	mu      sync.Mutex
	link    *link               // guarded by mu; nil while a guard that died is being replaced
	procs   map[uint64]*Process // guarded by mu; commands whose exit has not been reported
	feeds   feeds               // guarded by mu
	leaving bool                // guarded by mu
}

// feeds tracks the feeds sent to the guard and its acknowledgements.
type feeds struct {
	last         *feedMessage
	acked        *feedMessage   // the newest feed that this guard process acknowledged
	unacked      []*feedMessage // feeds sent since then
	unackedSince time.Duration  // start of the wait for an acknowledgement; 0 if none is due
	lateOnce     bool           // the guard has already missed one deadline for it
}

// Start starts a guard process for this process. It first kills the processes left by an
// earlier guard of the data directory, as KillOrphans does, which takes up to LeftoverTimeout.
// Processes that it cannot kill are logged, and KillOrphans returns them.
//
// Main must have been called at the start of main; otherwise the error matches ErrNoMain.
// Available reports this in advance.
func Start(cfg Config) (*Guard, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("guard: %w", err)
	}
	if err := Available(); err != nil {
		return nil, err
	}
	style := styleOf(cfg.Logger)
	cfg = cfg.withDefaults()
	g := &Guard{
		cfg: cfg, style: style, mark: newMark(), procs: map[uint64]*Process{},
		gone: make(chan struct{}), deadlinesChanged: make(chan struct{}, 1), quit: make(chan struct{}),
		starting: make(chan struct{}, maxStarting),
	}
	g.startDir, _ = os.Getwd() // it may be deleted already
	if cfg.Dir != "" {
		g.cfg.Dir = realPath(cfg.Dir)
		if kernelBoot() == "" {
			cfg.Logger.Warn("the kernel's boot ID is hidden, so a restart after a crash may have to wait for the session TTL: allow reading /proc/sys (ProcSubset=all)")
		}
		left, err := KillOrphans(g.cfg.Dir, cfg.LeftoverTimeout)
		if err != nil {
			return nil, fmt.Errorf("kill processes left by an earlier guard: %w", err)
		}
		for _, l := range left {
			cfg.Logger.Warn("a process from an earlier start may still be running", "what", l.String())
		}
		orphansAtStart.Lock()
		orphansAtStart.left[g.cfg.Dir] = left
		orphansAtStart.Unlock()
		if os.Getpid() == 1 {
			if err := holdInitLockAcrossExec(g.cfg.Dir); err != nil {
				return nil, err
			}
		}
	}
	l, err := g.launch()
	if err != nil {
		asynclog.Flush(cfg.Logger)
		return nil, err
	}
	g.link = l
	go g.monitor(l)
	return g, nil
}

func newMark() string {
	var b [8]byte
	rand.Read(b[:])
	return hex.EncodeToString(b[:])
}

// PID returns the process ID of the guard, or 0 while a dead guard is being replaced.
func (g *Guard) PID() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.link == nil {
		return 0
	}
	return g.link.pid
}

// Feed sets the deadlines of the commands and the session to close if this process dies. It
// replaces the previous feed and never blocks.
func (g *Guard) Feed(f Feed) error {
	if err := f.validate(); err != nil {
		return err
	}
	m := &feedMessage{Seq: g.seqs.Add(1), At: BootTime(), StopAt: f.StopAt, KillAt: f.KillAt, Session: (*rawSession)(f.Session)}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.leaving {
		return ErrClosed
	}
	g.feeds.last = m
	g.sendFeed()
	return nil
}

// sendFeed sends the newest feed to the guard. g.mu is held.
func (g *Guard) sendFeed() {
	if g.link == nil || g.feeds.last == nil {
		return
	}
	if g.feeds.unackedSince == 0 {
		g.feeds.unackedSince = BootTime()
	}
	g.feeds.unacked = append(g.feeds.unacked, g.feeds.last)
	g.link.put(message{Feed: g.feeds.last}, nil)
	syncutil.Notify(g.deadlinesChanged)
}

// Spawn starts a command. It returns once the command's record is on disk and the command is
// running, or with the reason why it is not. If ctx is done first, the command is killed in
// case it has started, and Spawn waits for that. After an error, none of its processes is left.
func (g *Guard) Spawn(ctx context.Context, s Spec) (*Process, error) {
	if err := s.validate(); err != nil {
		return nil, err
	}
	if !g.cfg.Inherit {
		return g.spawn(ctx, s, nil)
	}
	job := newJobControl()
	if job == nil {
		return g.spawn(ctx, s, nil)
	}
	p, err := g.spawn(ctx, s, job)
	if err != nil {
		job.close()
		return nil, err
	}
	g.jobs.Go(func() {
		defer job.close()
		job.serve(p, p.PID())
	})
	return p, nil
}

func (g *Guard) spawn(ctx context.Context, s Spec, job *jobControl) (*Process, error) {
	m, err := g.newSpawnMessage(ctx, s)
	if err != nil {
		return nil, err
	}
	select {
	case g.starting <- struct{}{}:
		defer func() { <-g.starting }()
	case <-ctx.Done():
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	files, err := dupFiles(m, s, g.cfg.Inherit)
	if err != nil {
		return nil, err
	}
	p := &Process{guard: g, command: s.Argv[0], key: s.Key, token: s.Token, budget: m.Budget, started: make(chan error, 1), done: make(chan struct{})}
	if job != nil {
		job.lent = job.alone() && foregroundOf(job.tty) == job.own
		m.Foreground, p.paused = job.lent, make(chan pausedMessage, 16)
	}
	g.mu.Lock()
	switch {
	case g.leaving:
		err = ErrClosed
	case g.link == nil:
		err = ErrGuardDied
	default:
		m.Run = g.runs.Add(1) // under the lock, because the watchdog relies on their order
		p.run = m.Run
		g.procs[p.run] = p
		err = g.link.put(message{Spawn: m}, files)
		if err != nil {
			delete(g.procs, p.run)
		}
	}
	g.mu.Unlock()
	if err != nil {
		closeFiles(files)
		return nil, err
	}
	if err := p.awaitStart(ctx); err != nil {
		return nil, err
	}
	return p, nil
}

// Close stops the guard and its commands, which get SIGTERM and then SIGKILL when their stop
// budget is over. It returns when the guard process has exited. If ctx is done first, Close
// kills everything and returns the cause of ctx. It does not close the session; the caller
// does that beforehand.
func (g *Guard) Close(ctx context.Context) error {
	defer asynclog.Flush(g.cfg.Logger)
	g.mu.Lock()
	if !g.leaving {
		g.leaving = true
		close(g.quit)
		if g.link != nil {
			g.link.put(message{Leave: &struct{}{}}, nil)
		}
	}
	g.mu.Unlock()
	select {
	case <-g.gone:
		g.jobs.Wait()
		return nil
	case <-ctx.Done():
	}
	g.mu.Lock()
	if g.link != nil {
		g.link.kill()
	}
	g.mu.Unlock()
	select {
	case <-g.gone:
	case <-time.After(hardStopRound): // some commands have not exited; monitor keeps trying
	}
	return context.Cause(ctx)
}

// monitor replaces dead guards until Close is called.
func (g *Guard) monitor(l *link) {
	defer close(g.gone)
	for {
		g.awaitExit(l)
		g.mu.Lock()
		g.link = nil
		g.feeds = feeds{last: g.feeds.last}
		leaving, running := g.leaving, len(g.procs)
		g.mu.Unlock()
		if !leaving || running > 0 || l.killed.Load() {
			g.cfg.Logger.Error("guard process died; killing its commands", "guard_pid", l.pid, "commands", running, "error", l.err)
			g.hardStop(l)
		}
		if l = g.relaunch(); l == nil {
			return
		}
	}
}

// relaunch retries starting a guard until it succeeds. It returns nil if Close is called
// first.
func (g *Guard) relaunch() *link {
	for wait := relaunchFirst; ; wait = min(2*wait, relaunchLast) {
		g.mu.Lock()
		leaving := g.leaving
		g.mu.Unlock()
		if leaving {
			return nil
		}
		l, err := g.launch()
		if err == nil {
			g.mu.Lock()
			g.link = l
			if g.leaving {
				l.put(message{Leave: &struct{}{}}, nil)
			}
			g.sendFeed()
			g.mu.Unlock()
			g.cfg.Logger.Info("guard process replaced", "guard_pid", l.pid)
			return l
		}
		g.cfg.Logger.Error("cannot replace the guard process; no commands can be started", "error", err)
		select {
		case <-g.quit:
		case <-time.After(wait):
		}
	}
}

// awaitExit waits for a guard process to exit. It kills a hung guard, that is, one that does
// not respond although the last StopAt it acknowledged has passed.
func (g *Guard) awaitExit(l *link) {
	for {
		at := g.hangCheckAt()
		var timer *time.Timer
		var due <-chan time.Time
		if at > 0 {
			timer = time.NewTimer(at - BootTime())
			due = timer.C
		}
		select {
		case <-l.ended:
			if timer != nil {
				timer.Stop()
			}
			return
		case <-g.deadlinesChanged:
		case <-due:
			g.checkHung(l)
		}
		if timer != nil {
			timer.Stop()
		}
	}
}

// hangCheckAt returns the time of the next check for a hung guard, or 0 for never.
func (g *Guard) hangCheckAt() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case g.link == nil || g.feeds.last == nil:
		return 0
	case g.feeds.unackedSince > 0 && g.feeds.acked != nil:
		return max(g.feeds.acked.StopAt, g.feeds.unackedSince+hungGrace)
	case g.feeds.unackedSince > 0:
		return g.feeds.unackedSince + readyTimeout
	case len(g.procs) > 0 && g.feeds.acked != nil:
		if at := g.feeds.acked.StopAt; at > BootTime() {
			return at
		}
		return BootTime() + pingInterval
	}
	return 0
}

// checkHung kills a guard whose acknowledgement is overdue, or pings one that has none
// pending.
func (g *Guard) checkHung(l *link) {
	g.mu.Lock()
	defer g.mu.Unlock()
	f := &g.feeds
	canWait := f.acked != nil && BootTime() < f.acked.KillAt+busyGrace || len(g.procs) == 0 && runqueue.Long()
	if f.unackedSince > 0 && canWait && (isRunnable(l.pid) || runqueue.Long()) {
		// It competes for the CPU with the commands that it is stopping, or this process is too busy
		// to read its response. Killing it would deny the commands their SIGTERM, and the watchdog
		// enforces KillAt meanwhile.
		f.lateOnce, f.unackedSince = false, BootTime()
		return
	}
	if g.feeds.unackedSince > 0 && !g.feeds.lateOnce {
		// This process may have been stopped itself, with the response waiting in the socket.
		g.feeds.lateOnce, g.feeds.unackedSince = true, BootTime()
		return
	}
	if g.feeds.unackedSince > 0 {
		g.cfg.Logger.Error("guard process is not responding; killing it", "guard_pid", l.pid)
		l.kill()
		g.feeds.unackedSince = 0
		return
	}
	if g.feeds.acked != nil && BootTime() >= g.feeds.acked.StopAt && len(g.procs) > 0 {
		again := *g.feeds.last
		again.Seq = g.seqs.Add(1)
		g.feeds.last = &again
		g.sendFeed()
	}
}

// hardStop kills the commands of a dead guard from this process and reports their exits. It
// returns only when they are gone.
func (g *Guard) hardStop(l *link) {
	// A command may have started without the guard having reported it. It is in the guard's Unix
	// session, unless the guard shared ours; no Unix session has that ID then.
	records := []record{{SID: l.pid, Start: l.start}}
	g.mu.Lock()
	for _, p := range g.procs {
		if p.pid != 0 {
			records = append(records, record{PGID: p.pid, Start: p.start, SID: p.sid, Key: p.key, Token: p.token})
		}
	}
	g.mu.Unlock()
	for {
		left, err := endRuns(processMatcher{records: records, mark: l.mark}, BootTime()+hardStopRound)
		if err == nil && len(left) == 0 {
			break
		}
		g.cfg.Logger.Error("commands of a dead guard have not exited", "left", fmt.Sprint(left), "error", err)
		if err != nil {
			sleep(relaunchFirst)
		}
	}
	g.mu.Lock()
	procs := g.procs
	g.procs = map[uint64]*Process{}
	g.mu.Unlock()
	for _, p := range procs {
		p.end(Status{Code: -1, Signal: sigKill, Reason: ReasonGuardDied, Killed: true})
	}
}

// handleMessage handles one message from the guard. The link's reader calls it.
func (g *Guard) handleMessage(l *link, m message) {
	switch {
	case m.Started != nil:
		g.mu.Lock()
		if p := g.procs[m.Started.Run]; p != nil {
			p.pid, p.start, p.sid = m.Started.PID, m.Started.Start, m.Started.SID
			p.started <- nil
		}
		g.mu.Unlock()
	case m.Refused != nil:
		if p := g.forget(m.Refused.Run); p != nil {
			p.refuse(p.refusal(m.Refused))
		}
	case m.Reaped != nil:
		g.mu.Lock()
		if p := g.procs[m.Reaped.Run]; p != nil {
			p.reapedCPU.Add(int64(m.Reaped.CPU))
		}
		g.mu.Unlock()
	case m.Ended != nil:
		if p := g.forget(m.Ended.Run); p != nil {
			p.stopped = &m.Ended.Stopped
			p.end(m.Ended.Status)
		}
	case m.Paused != nil:
		g.mu.Lock()
		if p := g.procs[m.Paused.Run]; p != nil {
			select {
			case p.paused <- *m.Paused:
			default:
			}
		}
		g.mu.Unlock()
	case m.Fed != nil:
		g.mu.Lock()
		for len(g.feeds.unacked) > 0 && g.feeds.unacked[0].Seq <= m.Fed.Seq {
			g.feeds.acked, g.feeds.unacked = g.feeds.unacked[0], g.feeds.unacked[1:]
			g.feeds.unackedSince, g.feeds.lateOnce = BootTime(), false
		}
		if len(g.feeds.unacked) == 0 {
			g.feeds.unackedSince = 0
		}
		g.mu.Unlock()
		syncutil.Notify(g.deadlinesChanged)
	case m.Term != nil:
		g.terminations.Add(1)
	case m.Note != nil:
		g.logFromGuard(m.Note, l.pid)
	}
}

// logFromGuard logs a record from the guard with its original timestamp, because a stopped
// node reads it late.
func (g *Guard) logFromGuard(m *logMessage, pid int) {
	h := g.cfg.Logger.Handler()
	if !h.Enabled(context.Background(), m.Level) {
		return
	}
	r := slog.NewRecord(m.At, m.Level, "guard: "+m.Text, 0)
	args := []any{"guard_pid", pid}
	for _, a := range m.Attrs {
		args = append(args, a)
	}
	r.Add(args...)
	_ = h.Handle(context.Background(), r) // slog.Logger ignores this error too
}

func (g *Guard) forget(run uint64) *Process {
	g.mu.Lock()
	defer g.mu.Unlock()
	p := g.procs[run]
	delete(g.procs, run)
	return p
}

// failure converts a guard's startup failure to an error.
func failure(m *failedMessage) error {
	if m.InUse {
		return fmt.Errorf("%w: %s", ErrFolderInUse, strings.TrimPrefix(m.Reason, ErrFolderInUse.Error()+": "))
	}
	return errors.New(m.Reason)
}

// Terminations returns how often a guard process has got SIGTERM or SIGINT.
func (g *Guard) Terminations() uint64 { return g.terminations.Load() }
