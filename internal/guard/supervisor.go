//go:build linux

package guard

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// stage is the lifecycle stage of a guard.
type stage int

const (
	stageServing  stage = iota // the control socket is open
	stageOrphaned              // the control socket is closed, but the node's process has not exited
	stageKilling               // the node's process has exited; all commands are being killed
	stageClosing               // all commands are gone and the socket is closed; the session is being closed
	stageLeaving               // the node called Close
	stageDone
)

const (
	lockTimeout = time.Second            // wait for the lock of a guard that is exiting
	termGrace   = 2 * time.Second        // time left after SIGTERM, once the node is dead
	retryFirst  = 5 * time.Millisecond   // first interval between checks for processes that have not exited
	retryLast   = 200 * time.Millisecond // longest such interval
)

// supervisor is the state of the guard process. One loop on one thread owns it.
type supervisor struct {
	control endpoint
	node    int // pidfd; -1 once it has reported that the node exited
	timer   bootTimer
	exits   int // epoll descriptor that holds a pidfd of each command
	null    int // /dev/null
	wake    int // eventfd, written on signals, journal results and the end of closeSession
	signals loopFlags

	stage     stage
	feed      *feedMessage
	readAt    time.Duration // when the last read of the control socket began
	lapses    int           // number of feeds that came too late for the running commands
	mark      string        // mark of the data directory, or of the owner if there is none
	guardMark string        // mark of this guard process; keeps its watchdog off the next guard's commands
	watchdog  watchdogHandle
	style     logStyle
	stderrLog *slog.Logger // used once the control socket is closed
	dataDir   *dataDir     // nil without a data directory, or after it was unlocked
	journal   *journal

	pending     []*pendingRun // in the order of their requests
	runs        map[uint64]*run
	ending      map[uint64]*run // the runs that are stopping or whose command has exited
	unwatched   map[uint64]*run // those without a pidfd; each SIGCHLD checks them
	leaders     map[int]*run    // by the PID of the command
	orphans     map[int]orphan  // those whose run is known, by PID
	descendants map[procID]descendant
	sweepDue    bool

	self      proc
	namespace uint64
	startDir  string // the working directory at the start
	inherit   bool   // see Config
	initLock  int    // descriptor of init.lock; 0 unless the owner is PID 1

	retryAt   time.Duration // time of the next check; 0 for none
	retryWait time.Duration
	ownerExit ownerExit
}

// loopFlags are set by other goroutines of the guard before they wake the loop.
type loopFlags struct {
	child     atomic.Bool  // SIGCHLD was received
	terminate atomic.Bool  // SIGTERM or SIGINT was received
	closed    atomic.Int32 // 1: the session is closed; 2: the guard gave up
}

// wakeLoop wakes the loop. It may be called from any goroutine.
func (s *supervisor) wakeLoop() {
	unix.Write(s.wake, []byte{1, 0, 0, 0, 0, 0, 0, 0})
}

// serve runs the main loop.
func (s *supervisor) serve() {
	for s.stage != stageDone {
		s.flushRecords()
		s.control.flush()
		s.timer.set(s.nextDeadline())
		s.step(s.poll())
	}
	s.control.flush()
}

// step runs one iteration of the loop. It reads feeds before it checks deadlines, because a
// guard that was stopped must not act on a deadline that has since been extended. It kills
// overdue commands before it handles other messages, because a queued Stop or Signal must not
// run a command's handler while its successor is already running.
func (s *supervisor) step(ready map[int]bool) {
	s.drainWake()
	pending := s.readControl()
	now := BootTime()
	for s.expiredSinceRead(now) {
		pending = append(pending, s.readControl()...)
		now = BootTime()
	}
	s.killOverdue(now)
	for _, p := range pending {
		s.handleMessage(p)
	}
	if ready[s.node] {
		unix.Close(s.node)
		s.node, s.ownerExit.exited = -1, true
	}
	s.maintainWatchdog(BootTime())
	s.takeRecords()
	s.collectExits()
	if s.signals.child.Swap(false) {
		for _, r := range s.unwatched {
			s.checkExit(r)
		}
		if _, zombie := peekChild(unix.P_ALL, 0, unix.WEXITED|unix.WNOWAIT); zombie {
			s.sweepDue = true
		}
		if !s.ownsSession() {
			s.reportSuspended()
		}
	}
	s.advance()
	s.forkNext()
}

// poll waits for an event and returns the descriptors that are ready.
func (s *supervisor) poll() map[int]bool {
	var fds []unix.PollFd
	add := func(fd int, events int16) {
		if fd >= 0 {
			fds = append(fds, unix.PollFd{Fd: int32(fd), Events: events})
		}
	}
	events := func(out []byte) int16 {
		if len(out) > 0 {
			return unix.POLLIN | unix.POLLOUT
		}
		return unix.POLLIN
	}
	add(s.control.fd, events(s.control.out))
	add(s.watchdog.fd, events(s.watchdog.out))
	for _, fd := range []int{s.node, s.timer.fd, s.wake, s.exits} {
		add(fd, unix.POLLIN)
	}
	timeout := -1
	if s.canFork() || s.sweepDue && s.stage != stageKilling && s.stage != stageClosing {
		timeout = 0
	}
	ready := map[int]bool{-1: false}
	if _, err := unix.Poll(fds, timeout); err != nil {
		return ready // EINTR: the signal also wakes the loop
	}
	for _, f := range fds {
		if f.Revents != 0 {
			ready[int(f.Fd)] = true
		}
	}
	return ready
}

func (s *supervisor) drainWake() {
	var b [8]byte
	unix.Read(s.wake, b[:])
	unix.Read(s.timer.fd, b[:])
}

// pendingMessage is a message that was read but not yet handled.
type pendingMessage struct {
	message
	files  []int
	lapses int // supervisor.lapses when the message was read
}

// readControl reads all available messages, applies the feeds and returns the other messages
// in order.
func (s *supervisor) readControl() (rest []pendingMessage) {
	s.readAt = BootTime()
	if s.control.fd < 0 {
		return nil
	}
	end := s.control.receive()
	for {
		m, files, ok, err := s.control.next()
		if err != nil {
			end = err
			break
		}
		if !ok {
			break
		}
		if m.Feed != nil {
			s.takeFeed(m.Feed)
			continue
		}
		rest = append(rest, pendingMessage{m, files, s.lapses})
	}
	if end != nil {
		if !errors.Is(end, io.EOF) {
			s.log(slog.LevelError, "control socket failed", "error", end.Error())
		}
		s.control.close()
		s.ownerExit.pipeEnded = true
	}
	return rest
}

// expiredSinceRead reports whether a deadline of the feed has passed since the control socket
// was last read. The socket may then hold a feed that was made in time.
func (s *supervisor) expiredSinceRead(now time.Duration) bool {
	passed := func(at time.Duration) bool { return s.readAt < at && at <= now }
	return s.feed != nil && (passed(s.feed.StopAt) || passed(s.feed.KillAt))
}

// takeFeed moves the deadlines as of the time the feed was made, however late it is read. A
// feed made in time extends the running commands. A feed made after the previous StopAt
// applies to new commands only; the running ones keep the previous KillAt.
func (s *supervisor) takeFeed(m *feedMessage) {
	if s.feed != nil && m.At >= s.feed.StopAt {
		s.lapses++
		s.refusePending()
		for _, r := range s.runs {
			s.stop(r, ReasonDeadline, s.feed.KillAt)
		}
	}
	s.feed = m
	if s.needsWatchdog() {
		s.sendToWatchdog(watchdogPacket{kind: packetFeed, killAt: m.KillAt})
		s.flushWatchdog()
	}
	s.control.send(message{Fed: &fedMessage{Seq: m.Seq}})
}

// handleMessage handles a message other than a feed.
func (s *supervisor) handleMessage(p pendingMessage) {
	switch m := p.message; {
	case m.Spawn != nil && p.lapses != s.lapses:
		s.control.send(message{Refused: &refusedMessage{Run: m.Spawn.Run, Why: refusedNotFed, Reason: ErrNotFed.Error()}})
	case m.Spawn != nil:
		s.queueSpawn(m.Spawn, p.files)
		return
	case m.Signal != nil:
		if r := s.runs[m.Signal.Run]; r != nil {
			s.signal(r, unix.Signal(m.Signal.Signal))
		}
	case m.Stop != nil:
		if r := s.runs[m.Stop.Run]; r != nil {
			s.stop(r, ReasonStopped, BootTime()+m.Stop.Budget)
		} else if p := s.findPending(m.Stop.Run); p != nil {
			s.refuse(p, refusedSystem, 0, context.Canceled)
		}
	case m.Leave != nil:
		s.stage = stageLeaving
		for _, r := range s.runs {
			s.stop(r, ReasonStopped, BootTime()+r.budget)
		}
	}
	closeFiles(p.files)
}

// log sends a log record to the node, or writes it to stderr once the control socket is
// closed.
func (s *supervisor) log(level slog.Level, text string, attrs ...string) {
	if !s.ownerExit.pipeEnded {
		s.control.send(message{Note: &logMessage{At: time.Now(), Level: level, Text: text, Attrs: attrs}})
		return
	}
	args := make([]any, 0, len(attrs)+2)
	for _, a := range attrs {
		args = append(args, a)
	}
	s.stderrLog.Log(context.Background(), level, "guard: "+text, append(args, "guard_pid", os.Getpid())...)
}

// nextDeadline returns the earliest time at which the loop must wake up, or 0 for none. The
// result is always in the future, so overdue work is retried after a short delay.
func (s *supervisor) nextDeadline() time.Duration {
	var all []time.Duration
	if len(s.runs) > len(s.ending) {
		all = append(all, s.feed.StopAt)
	}
	for _, r := range s.ending {
		if !r.stopping {
			all = append(all, s.feed.StopAt, cmp.Or(r.lingerUntil(), s.feed.StopAt))
		} else if !r.killed {
			all = append(all, s.killAt(r))
		}
	}
	for _, at := range []time.Duration{s.retryAt, s.ownerExit.deadline, s.watchdog.stuckAt} {
		if at > 0 {
			all = append(all, at)
		}
	}
	if s.watchdog.fd < 0 && s.needsWatchdog() {
		all = append(all, s.watchdog.retryAt)
	}
	if len(all) == 0 {
		return 0
	}
	return max(slices.Min(all), BootTime()+time.Millisecond)
}

// advance enforces the deadlines and moves to the next stage if possible.
func (s *supervisor) advance() {
	now := BootTime()
	if s.signals.terminate.Swap(false) {
		s.control.send(message{Term: &struct{}{}})
		if s.ownerExit.terminated == 0 {
			s.ownerExit.terminated = now
			s.log(slog.LevelInfo, "received a termination signal; staying until the node exits")
		}
	}
	if exit := &s.ownerExit; exit.pipeEnded && s.stage == stageServing {
		s.stage = stageOrphaned
		exit.deadline = s.sessionOver(now)
	}
	if s.ownerExit.exited && (s.stage == stageServing || s.stage == stageOrphaned) {
		s.killAll(now)
	}
	switch s.stage {
	case stageServing, stageOrphaned, stageLeaving:
		if s.expiredSinceRead(now) {
			s.wakeLoop()
			return
		}
		s.enforce(now)
		s.sweep(now)
		if len(s.runs) == 0 && s.canExit(now) && s.noChildrenLeft(now) {
			s.stage = stageDone
		}
	case stageKilling:
		s.applyTermDeadline(now)
		if s.noChildrenLeft(now) && s.ownerExit.pipeEnded {
			s.closeSession()
		} else if exit := s.ownerExit; exit.deadline > 0 && now >= exit.deadline {
			s.log(slog.LevelError, "giving up: commands have not exited or the control socket is still open; the session will expire by TTL")
			s.stage = stageDone
		}
	case stageClosing:
		s.applyTermDeadline(now)
		if s.signals.closed.Load() != 0 {
			s.stage = stageDone
		}
	}
}

// canExit reports whether a guard without commands may exit: the node called Close, or it
// closed the socket without dying and its session has expired by now.
func (s *supervisor) canExit(now time.Duration) bool {
	switch s.stage {
	case stageLeaving:
		return true
	case stageOrphaned:
		return s.feed == nil || s.feed.Session == nil || now >= s.ownerExit.deadline
	}
	return false
}

// sessionOver returns the time by which the node's session has expired unless it is renewed.
func (s *supervisor) sessionOver(now time.Duration) time.Duration {
	if s.feed == nil || s.feed.Session == nil {
		return now
	}
	return max(now, s.feed.KillAt) + s.feed.Session.TTL
}
