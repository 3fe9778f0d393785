//go:build linux

package guard

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// stage is where a guard is in its life.
type stage int

const (
	stageServing  stage = iota // the node's pipe is open
	stageOrphaned              // it has ended, and the node's process has not, or not yet
	stageKilling               // the node's process has exited: everything is being killed
	stageClosing               // everything is gone, the pipe too: the session is being closed
	stageLeaving               // the node says farewell
	stageDone
)

const (
	lockTimeout = time.Second            // for a guard that is just going
	termGrace   = 2 * time.Second        // what is left after TERM, once the node is dead
	retryFirst  = 5 * time.Millisecond   // between two looks at what does not die
	retryLast   = 200 * time.Millisecond // the longest
)

// warden is the guard process: one loop on one thread that owns all of this.
type supervisor struct {
	control endpoint
	node    int // pidfd; -1 once it has said that the node's process exited
	timer   bootTimer
	wake    int // eventfd: signals, the journal, the closing
	signals loopFlags

	stage     stage
	runs      map[uint64]*run
	feed      *feedMessage
	lapses    int    // how often a feed came too late for what ran
	mark      string // of the folder, or the owner
	guardMark string // of this guard alone: by it, its watcher tells its runs from those of the next guard
	watchdog  watchdogHandle
	style     logStyle
	stderrLog *slog.Logger // once nobody else takes what there is to say
	dataDir   *dataDir     // nil without one, or when it has been left to others
	journal   *journal

	initLock int // descriptor of init.lock; 0 unless the owner is PID 1

	retryAt   time.Duration // 0 is not now
	retryWait time.Duration
	ownerExit ownerExit
}

// inbox is what other goroutines of the guard leave for the loop before they wake it.
type loopFlags struct {
	terminate atomic.Bool  // TERM or INT came
	closed    atomic.Int32 // 1: the session is closed; 2: given up
}

// farewell is what the guard knows of the node's end.
type ownerExit struct {
	pipeEnded  bool
	exited     bool          // the pidfd says so
	at         time.Duration // when both were known
	deadline   time.Duration // for what then remains; 0 is none
	terminated time.Duration // when TERM came; 0 if none did
	killed     int           // commands that the node left running
	cancel     context.CancelFunc
}

// newWarden makes a guard of this process: it reads what to guard, locks the folder and says so.
func newSupervisor() (*supervisor, error) {
	s := &supervisor{control: endpoint{fd: guardControlFD}, node: guardNodeFD, runs: map[uint64]*run{}, guardMark: newMark(), watchdog: watchdogHandle{fd: -1}}
	init, err := s.awaitInit()
	if err != nil {
		return nil, err
	}
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return nil, fmt.Errorf("become subreaper: %w", err)
	}
	if s.timer, err = newBootTimer(); err != nil {
		return nil, err
	}
	if s.wake, err = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK); err != nil {
		return nil, fmt.Errorf("make eventfd: %w", err)
	}
	s.mark, s.style, s.stderrLog = init.Mark, init.Notes, init.Notes.logger(os.Stderr)
	if init.Dir != "" {
		if err := s.lockDataDir(init); err != nil {
			return nil, err
		}
	}
	s.listen()
	s.control.send(message{Ready: &readyMessage{Mark: s.mark}})
	return s, nil
}

// awaitInit reads the first message.
func (s *supervisor) awaitInit() (*initMessage, error) {
	for {
		m, _, ok, err := s.control.next()
		if err != nil {
			return nil, err
		}
		if ok {
			if m.Init == nil || m.Init.Version != protocolVersion {
				return nil, fmt.Errorf("%w: not the start of version %d", errFrame, protocolVersion)
			}
			return m.Init, nil
		}
		fds := []unix.PollFd{{Fd: int32(s.control.fd), Events: unix.POLLIN}}
		if _, err := unix.Poll(fds, -1); err != nil && err != unix.EINTR {
			return nil, fmt.Errorf("wait for the node: %w", err)
		}
		if err := s.control.receive(); err != nil && !errors.Is(err, io.EOF) {
			return nil, err
		} else if err != nil && len(s.control.in) == 0 {
			return nil, err
		}
	}
}

// takeFolder locks the folder and starts a runs file in it.
func (s *supervisor) lockDataDir(init *initMessage) error {
	d, err := openDataDir(init.Dir, true)
	if err != nil {
		return err
	}
	for end := BootTime() + lockTimeout; ; {
		err := d.tryLock()
		if err == nil {
			break
		}
		if !errors.Is(err, ErrFolderInUse) || BootTime() > end {
			return err
		}
		sleep(retryFirst)
	}
	ns, err := pidNamespace()
	if err != nil {
		return err
	}
	self, err := readProc(os.Getpid())
	if err != nil {
		return err
	}
	if err := d.hold(holder{PID: os.Getpid(), Start: self.start, Namespace: ns, Owner: init.Owner, OwnerStart: init.OwnerStart}); err != nil {
		return err
	}
	if init.Owner == 1 {
		if s.initLock, err = holdInitLock(init.Dir); err != nil {
			return err
		}
	}
	boot, err := kernelBoot()
	if err != nil {
		return err
	}
	// What Leftovers could not end stays on record.
	kept, err := readRuns(init.Dir, d.mark, boot)
	if err != nil && !errors.Is(err, errRunsDamaged) {
		return err
	}
	s.journal, err = openJournal(init.Dir, runsHeader{runsVersion, d.mark, boot}, kept, s.wakeLoop)
	if err != nil {
		return err
	}
	s.dataDir, s.mark = d, d.mark
	return nil
}

// refuse tells the node why there is no guard.
func reportFailure(err error) {
	e := endpoint{fd: guardControlFD}
	e.send(message{Failed: &failedMessage{Reason: err.Error(), InUse: errors.Is(err, ErrFolderInUse)}})
	e.flush()
}

// rouse wakes the loop. It may be called from any goroutine.
func (s *supervisor) wakeLoop() {
	unix.Write(s.wake, []byte{1, 0, 0, 0, 0, 0, 0, 0})
}

// listen takes the signals. They are caught, not ignored, since commands would inherit the latter. None ends the guard: it is there
// as long as the node is, and a little longer.
func (s *supervisor) listen() {
	c := make(chan os.Signal, 16)
	signal.Notify(c, syscall.SIGCHLD, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGPIPE, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGALRM)
	go func() {
		for sig := range c {
			if sig == syscall.SIGTERM || sig == syscall.SIGINT {
				s.signals.terminate.Store(true)
			}
			s.wakeLoop()
		}
	}()
}

// serve is the loop.
func (s *supervisor) serve() {
	for s.stage != stageDone {
		s.control.flush()
		s.timer.set(s.nextDeadline())
		s.step(s.poll())
	}
	s.control.flush()
}

// step does what there is to do. What the node fed is read before any deadline is looked at: a guard that was stopped itself
// must not act on a deadline that has been moved meanwhile. Whose KillAt has passed is killed before anything else the node said
// is done: a Stop or a Signal that waited in the socket must not have a command run its handler beside its successor.
func (s *supervisor) step(ready map[int]bool) {
	s.drainWake()
	pending := s.readControl()
	s.killOverdue(BootTime())
	for _, p := range pending {
		s.handleMessage(p)
	}
	if ready[s.node] {
		unix.Close(s.node)
		s.node, s.ownerExit.exited = -1, true
	}
	s.maintainWatchdog(BootTime())
	s.pollShims()
	s.takeRecords()
	s.reap()
	s.advance()
}

// poll waits until there is something to do. It tells which descriptors are ready.
func (s *supervisor) poll() map[int]bool {
	var fds []unix.PollFd
	add := func(fd int, events int16) {
		if fd >= 0 {
			fds = append(fds, unix.PollFd{Fd: int32(fd), Events: events})
		}
	}
	events := int16(unix.POLLIN)
	if len(s.control.out) > 0 {
		events |= unix.POLLOUT
	}
	add(s.control.fd, events)
	add(s.node, unix.POLLIN)
	add(s.timer.fd, unix.POLLIN)
	add(s.wake, unix.POLLIN)
	add(s.watchdog.fd, unix.POLLIN)
	for _, r := range s.runs {
		add(r.shim.fd, unix.POLLIN)
	}
	ready := map[int]bool{-1: false}
	if _, err := unix.Poll(fds, -1); err != nil {
		return ready // EINTR: a signal, which rouses too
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

// heard is a message that waits to be taken.
type pendingMessage struct {
	message
	files  []int
	lapses int // of feeds, when it was said
}

// readControl reads all that the node has said and takes what it fed. The rest is returned, in order.
func (s *supervisor) readControl() (rest []pendingMessage) {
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

// takeFeed moves the deadlines, as of when the node said so, whenever it is read: a feed that was made in time prolongs what runs. One
// that was made after the StopAt before it speaks of new work only, and what ran then has until the KillAt of the old.
func (s *supervisor) takeFeed(m *feedMessage) {
	if s.feed != nil && m.At >= s.feed.StopAt {
		s.lapses++
		for _, r := range s.runs {
			s.stop(r, ReasonDeadline, s.feed.KillAt)
		}
	}
	s.feed = m
	if len(s.runs) > 0 {
		s.sendToWatchdog(watchdogPacket{kind: packetFeed, killAt: m.KillAt})
	}
	s.control.send(message{Fed: &fedMessage{Seq: m.Seq}})
}

// take does what one message asks for.
func (s *supervisor) handleMessage(p pendingMessage) {
	switch m := p.message; {
	case m.Spawn != nil && p.lapses != s.lapses:
		s.control.send(message{Refused: &refusedMessage{Run: m.Spawn.Run, Why: refusedNotFed, Reason: ErrNotFed.Error()}})
	case m.Spawn != nil:
		s.spawn(m.Spawn, p.files)
	case m.Signal != nil:
		if r := s.runs[m.Signal.Run]; r != nil && !r.killed {
			r.signal(unix.Signal(m.Signal.Signal))
		}
	case m.Stop != nil:
		if r := s.runs[m.Stop.Run]; r != nil {
			s.stop(r, ReasonStopped, BootTime()+m.Stop.Budget)
		}
	case m.Leave != nil:
		s.stage = stageLeaving
		for _, r := range s.runs {
			s.stop(r, ReasonStopped, BootTime()+r.budget)
		}
	}
	closeFiles(p.files)
}

// note tells the node, or whoever reads stderr when the node is no more.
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

// nextDeadline is the earliest instant at which the loop has something to do by itself; 0 is none. It is never in the past:
// what could not be done in time is tried again after a moment.
func (s *supervisor) nextDeadline() time.Duration {
	var all []time.Duration
	for _, r := range s.runs {
		if !r.stopping {
			all = append(all, s.feed.StopAt)
		}
		if !r.killed {
			all = append(all, s.killAt(r))
		}
	}
	for _, at := range []time.Duration{s.retryAt, s.ownerExit.deadline} {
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

// advance moves the guard along: deadlines first, then the stages.
func (s *supervisor) advance() {
	now := BootTime()
	if s.signals.terminate.Load() && s.ownerExit.terminated == 0 {
		s.ownerExit.terminated = now
		s.log(slog.LevelInfo, "told to end: stays until the node has ended")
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
			s.log(slog.LevelError, "gave up: commands do not die, or the pipe does not end; the session must run out")
			s.stage = stageDone
		}
	case stageClosing:
		s.applyTermDeadline(now)
		if s.signals.closed.Load() != 0 {
			s.stage = stageDone
		}
	}
}

// leaves tells whether a guard without commands has nothing more to wait for: the node said farewell, or it closed the pipe
// without dying until its session must be over.
func (s *supervisor) canExit(now time.Duration) bool {
	switch s.stage {
	case stageLeaving:
		return true
	case stageOrphaned:
		return s.feed == nil || s.feed.Session == nil || now >= s.ownerExit.deadline
	}
	return false
}

// sessionOver is when the node's session has certainly run out, if nobody keeps it alive from now on.
func (s *supervisor) sessionOver(now time.Duration) time.Duration {
	if s.feed == nil || s.feed.Session == nil {
		return now
	}
	return max(now, s.feed.KillAt) + s.feed.Session.TTL
}

// bury begins with what a dead node leaves: everything is killed at once.
func (s *supervisor) killAll(now time.Duration) {
	s.stage = stageKilling
	s.ownerExit.at, s.ownerExit.deadline = now, 0
	s.ownerExit.killed = len(s.runs)
	for id, r := range s.runs {
		unix.Kill(-r.pid, unix.SIGKILL)
		r.shim.close()
		delete(s.runs, id) // nobody is left to be told of single ones
	}
	s.retryWait, s.retryAt = retryFirst, now+retryFirst
}

// hurryUp bounds what is left once TERM has come.
func (s *supervisor) applyTermDeadline(now time.Duration) {
	exit := &s.ownerExit
	if exit.terminated == 0 {
		return
	}
	exit.deadline = max(exit.terminated, exit.at) + termGrace
	if now >= exit.deadline && exit.cancel != nil {
		exit.cancel()
	}
}

// closeSession is reached when the node is dead and nothing of its commands is left: the one place where that is known.
func (s *supervisor) closeSession() {
	s.retryAt = 0
	s.unlockDataDir()
	took := (BootTime() - s.ownerExit.at).Round(time.Microsecond)
	if s.feed == nil || s.feed.Session == nil {
		if s.ownerExit.killed > 0 {
			s.log(slog.LevelWarn, "owner died: its commands are gone", "commands", fmt.Sprint(s.ownerExit.killed), "took", took.String())
		}
		s.stage = stageDone
		return
	}
	s.log(slog.LevelWarn, "owner died: its commands are gone, closing its session", "commands", fmt.Sprint(s.ownerExit.killed), "took", took.String())
	s.stage = stageClosing
	session := *s.feed.Session
	ctx, cancel := context.WithTimeout(context.Background(), max(0, s.ownerExit.at+session.TTL-BootTime()))
	s.ownerExit.cancel = cancel
	died := s.ownerExit.at
	go func() {
		defer cancel()
		tries, err := closeUntil(ctx, session)
		if err != nil {
			s.log(slog.LevelError, "gave up closing the dead owner's session: it must run out", "tries", fmt.Sprint(tries), "error", err.Error())
			s.signals.closed.Store(2)
		} else {
			s.log(slog.LevelInfo, "closed the dead owner's session", "tries", fmt.Sprint(tries), "after", (BootTime() - died).Round(time.Microsecond).String())
			s.signals.closed.Store(1)
		}
		s.wakeLoop()
	}()
}

// leaveFolder lets a new start of the node have the folder: no run is left.
func (s *supervisor) unlockDataDir() {
	if s.dataDir == nil || !s.journal.close() {
		return // a disk that hangs: the lock goes with this process
	}
	s.dataDir.close()
	s.dataDir = nil
}
