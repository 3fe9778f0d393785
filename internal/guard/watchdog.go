//go:build linux

package guard

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"os/signal"
	"runtime/debug"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/miwnode/miwnode/internal/base/asynclog"
)

// watchdogName is the process title of a watchdog. It omits the program's name, so that
// killing by that name misses the watchdog.
const watchdogName = "miw-watch"

const (
	watchdogGrace    = 50 * time.Millisecond // delay after KillAt; fits within the lease's margin
	watchdogLimit    = time.Minute           // how long the watchdog tries to kill a dead guard's commands
	watchdogStuck    = 5 * time.Second       // how long a watchdog may leave its socket full
	watchdogRetryMax = time.Minute           // longest interval between attempts to start a watchdog
)

// packetKind is the type of a watchdogPacket.
type packetKind uint64

const (
	packetFeed   packetKind = iota + 1 // to the watchdog: the newest KillAt
	packetRun                          // to the watchdog: a run is about to start (no pgid) or has started; also carries the newest KillAt
	packetEnd                          // to the watchdog: all processes of a run are gone
	packetKilled                       // to the guard: all runs up to this one are being killed
)

// watchdogPacket is a message between a guard and its watchdog. It has a fixed size, so that a
// long-running watchdog allocates nothing.
type watchdogPacket struct {
	kind   packetKind
	run    uint64
	pgid   int
	start  uint64
	killAt time.Duration
}

const (
	packetSize = 5 * 8
	batchSize  = 100 * packetSize // packets are sent in batches, because the socket holds few datagrams
)

func (p watchdogPacket) encode() (b [packetSize]byte) {
	for i, f := range []uint64{uint64(p.kind), p.run, uint64(p.pgid), p.start, uint64(p.killAt)} {
		binary.LittleEndian.PutUint64(b[8*i:], f)
	}
	return b
}

func decodePacket(b []byte) watchdogPacket {
	f := func(i int) uint64 { return binary.LittleEndian.Uint64(b[8*i:]) }
	return watchdogPacket{packetKind(f(0)), f(1), int(f(2)), f(3), time.Duration(f(4))}
}

// readPackets passes each available packet to handle, without blocking. It reports whether
// more can arrive.
func readPackets(fd int, handle func(watchdogPacket)) (open bool) {
	var b [batchSize]byte
	for {
		n, _, err := unix.Recvfrom(fd, b[:], unix.MSG_DONTWAIT)
		switch {
		case err == unix.EINTR:
		case err != nil || n == 0 || n%packetSize != 0:
			return err == unix.EAGAIN
		default:
			for i := 0; i < n; i += packetSize {
				handle(decodePacket(b[i:]))
			}
		}
	}
}

// watchdogInit is the first packet.
type watchdogInit struct {
	Mark  string   `json:"mark"`
	Guard int      `json:"guard"`
	SID   int      `json:"sid"`
	Notes logStyle `json:"notes"`
}

// watchdogHandle is the guard's handle on its watchdog. The watchdog is a child of the guard,
// and the only one that may remain when no run does.
type watchdogHandle struct {
	pid           int           // 0 without a watchdog; the process is not reaped while this is set
	fd            int           // -1 without a watchdog
	out           []byte        // packets that were not sent yet
	stuckAt       time.Duration // when to give up on a full socket; 0 if it is not full
	began         time.Duration
	retryAt       time.Duration // earliest time of the next start
	retryWait     time.Duration
	failureLogged bool // the failure to start one has been logged
}

// startWatchdog forks a watchdog and sends it all runs.
func (s *supervisor) startWatchdog(now time.Duration) {
	pid, fd, err := s.forkWatchdog()
	if err != nil {
		s.watchdog.postpone(now)
		if !s.watchdog.failureLogged {
			s.watchdog.failureLogged = true
			s.log(slog.LevelError, "cannot start the watchdog; if node and guard are killed or stopped together, descendants of commands may outlive their lease", "error", err.Error())
		}
		return
	}
	s.watchdog.pid, s.watchdog.fd, s.watchdog.began, s.watchdog.failureLogged = pid, fd, now, false
	for _, r := range s.runs {
		s.sendToWatchdog(s.runPacket(r))
	}
	for _, p := range s.pending {
		s.sendToWatchdog(s.pendingPacket(p))
		p.announced = false
	}
}

func (h *watchdogHandle) postpone(now time.Duration) {
	h.retryWait = min(max(2*h.retryWait, relaunchFirst), watchdogRetryMax)
	h.retryAt = now + h.retryWait
}

func (s *supervisor) forkWatchdog() (pid, fd int, err error) {
	first, err := json.Marshal(watchdogInit{Mark: s.guardMark, Guard: os.Getpid(), SID: s.self.sid, Notes: s.style})
	if err != nil {
		return 0, -1, err
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, -1, fmt.Errorf("make socket: %w", err)
	}
	defer unix.Close(pair[1])
	defer func() {
		if err != nil {
			unix.Close(pair[0])
		}
	}()
	self, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		return 0, -1, fmt.Errorf("open own pidfd: %w", err)
	}
	defer unix.Close(self)
	if _, err := unix.Write(pair[0], first); err != nil {
		return 0, -1, fmt.Errorf("write to the new process: %w", err)
	}
	// The program's init functions run again, and may need its environment and directory.
	attr := &syscall.ProcAttr{
		Dir: s.startDir,
		Env: append(stripEnv(os.Environ(), "GOGC", "GOMEMLIMIT", "GOMAXPROCS"), roleVariable+"="+roleWatchdog, "GOGC=off", "GOMAXPROCS=1"),
		Files: []uintptr{
			uintptr(s.null), uintptr(s.null), 2,
			watchdogSocketFD: uintptr(pair[1]), watchdogGuardFD: uintptr(self), watchdogLockFD: uintptr(cmp.Or(s.initLock, s.null)),
		},
		Sys: &syscall.SysProcAttr{Setsid: true},
	}
	if pid, err = syscall.ForkExec("/proc/self/exe", []string{watchdogName}, attr); err != nil && attr.Dir != "" {
		attr.Dir = "" // it may have been removed
		pid, err = syscall.ForkExec("/proc/self/exe", []string{watchdogName}, attr)
	}
	if err != nil {
		return 0, -1, fmt.Errorf("fork: %w", err)
	}
	return pid, pair[0], nil
}

// runPacket returns the packet that announces a run to the watchdog.
func (s *supervisor) runPacket(r *run) watchdogPacket {
	return watchdogPacket{kind: packetRun, run: r.id, pgid: r.pid, start: r.start, killAt: s.feed.KillAt}
}

// pendingPacket returns the packet that announces a command before it is forked.
func (s *supervisor) pendingPacket(p *pendingRun) watchdogPacket {
	return watchdogPacket{kind: packetRun, run: p.Run, start: s.self.start, killAt: s.feed.KillAt}
}

// sendToWatchdog queues a packet.
func (s *supervisor) sendToWatchdog(p watchdogPacket) {
	if s.watchdog.fd >= 0 {
		b := p.encode()
		s.watchdog.out = append(s.watchdog.out, b[:]...)
	}
}

// flushWatchdog sends the queued packets without blocking. It drops a watchdog that has stopped
// reading.
func (s *supervisor) flushWatchdog() {
	for h := &s.watchdog; len(h.out) > 0; {
		n := min(len(h.out), batchSize)
		err := unix.Send(h.fd, h.out[:n], unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
		switch now := BootTime(); {
		case err == nil:
			h.out, h.stuckAt = h.out[n:], 0
		case err == unix.EINTR:
		case err == unix.EAGAIN && (h.stuckAt == 0 || now < h.stuckAt):
			h.stuckAt = cmp.Or(h.stuckAt, now+watchdogStuck)
			return
		default:
			s.dropWatchdog(now)
		}
	}
}

// dropWatchdog kills and forgets a watchdog that has exited or stopped reading. Its process is
// reaped with the orphans.
func (s *supervisor) dropWatchdog(now time.Duration) {
	unix.Close(s.watchdog.fd)
	if s.watchdog.pid > 0 {
		unix.Kill(s.watchdog.pid, unix.SIGKILL)
	}
	s.watchdog.pid, s.watchdog.fd, s.watchdog.out, s.watchdog.stuckAt, s.sweepDue = 0, -1, nil, 0, true
	if now-s.watchdog.began > watchdogRetryMax {
		s.watchdog.retryWait = 0
	}
	s.watchdog.postpone(now)
	if s.needsWatchdog() {
		s.log(slog.LevelWarn, "watchdog exited; starting a new one")
	}
}

// needsWatchdog reports whether there are runs for a watchdog to watch.
func (s *supervisor) needsWatchdog() bool {
	return len(s.runs)+len(s.pending) > 0 && s.stage != stageKilling && s.stage != stageClosing
}

// maintainWatchdog handles packets from the watchdog and replaces one that has exited.
func (s *supervisor) maintainWatchdog(now time.Duration) {
	handle := func(p watchdogPacket) {
		var late []*run
		for _, r := range s.runs {
			if p.kind == packetKilled && r.id <= p.run && !r.killed {
				late = append(late, r)
				s.stop(r, ReasonDeadline, now)
			}
		}
		s.warn(late, "the guard missed KillAt; the watchdog killed the command")
	}
	if s.watchdog.fd >= 0 && !readPackets(s.watchdog.fd, handle) {
		s.dropWatchdog(now)
	}
	if s.watchdog.fd < 0 && s.needsWatchdog() && now >= s.watchdog.retryAt {
		s.startWatchdog(now)
	}
}

// watchdog is the state of the watchdog process, which kills the guard's runs if the guard
// dies or misses a KillAt.
type watchdog struct {
	init      watchdogInit
	socket    int // -1 once the guard has closed it
	guard     int // pidfd
	timer     bootTimer
	stderrLog *slog.Logger
	runs      map[uint64]record
	killAt    time.Duration
	enforced  time.Duration // the last KillAt that was enforced
}

// watchdogMain is the main function of a watchdog process.
func watchdogMain() int {
	// Like the guard, the watchdog must survive signals that a service manager sends to the
	// whole service.
	signal.Ignore(syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGPIPE, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGALRM)
	closeInherited(watchdogFDs)
	os.Chdir("/")
	w := &watchdog{socket: watchdogSocketFD, guard: watchdogGuardFD, runs: map[uint64]record{}}
	var first [4096]byte
	n, err := unix.Read(w.socket, first[:])
	if err == nil {
		err = json.Unmarshal(first[:n], &w.init)
	}
	if err == nil {
		w.timer, err = newBootTimer()
	}
	if err != nil {
		return 1 // the guard notices the exit
	}
	w.stderrLog = w.init.Notes.logger(os.Stderr)
	shrinkLater(-1)
	debug.SetMemoryLimit(16 << 20) // the only trigger of garbage collection
	for !w.step() {
	}
	asynclog.Flush(w.stderrLog)
	return 0
}

// step waits for one event and handles it. It reports whether the watchdog should exit.
func (w *watchdog) step() (done bool) {
	w.timer.set(w.due())
	fds := []unix.PollFd{{Fd: int32(w.guard), Events: unix.POLLIN}, {Fd: int32(w.timer.fd), Events: unix.POLLIN}, {Fd: int32(w.socket), Events: unix.POLLIN}}
	if _, err := unix.Poll(fds, -1); err != nil {
		return false // EINTR
	}
	var b [8]byte
	unix.Read(w.timer.fd, b[:])
	// Read the clock before the socket, so that every packet sent by then can extend the deadline.
	now := BootTime()
	if w.socket >= 0 && !readPackets(w.socket, w.handle) {
		unix.Close(w.socket)
		w.socket = -1
	}
	if fds[0].Revents != 0 {
		w.endAll()
		return true
	}
	if due := w.due(); due > 0 && now >= due {
		w.endOverdue()
	}
	return false
}

// due returns the time at which the watchdog kills the runs, or 0 for never.
func (w *watchdog) due() time.Duration {
	if w.socket < 0 || len(w.runs) == 0 || w.killAt == w.enforced {
		return 0
	}
	return w.killAt + watchdogGrace
}

func (w *watchdog) handle(m watchdogPacket) {
	switch m.kind {
	case packetRun:
		r := record{Run: m.run, PGID: m.pgid, Start: m.start, SID: w.init.SID}
		if m.pgid == 0 {
			r.SID = w.init.Guard // no Unix session has this ID if the guard shares the node's
		}
		w.runs[m.run], w.killAt = r, m.killAt
	case packetFeed:
		w.killAt = m.killAt
	case packetEnd:
		delete(w.runs, m.run)
	}
}

// endAll kills the runs of a dead guard.
func (w *watchdog) endAll() {
	began := BootTime()
	all := processMatcher{records: slices.Collect(maps.Values(w.runs)), mark: w.init.Mark}
	for {
		left, err := endRuns(all, BootTime()+hardStopRound)
		if err == nil && len(left) == 0 {
			break
		}
		w.stderrLog.Error("watchdog: commands of a dead guard have not exited", "guard_pid", w.init.Guard, "left", fmt.Sprint(left), "error", err)
		if BootTime() > began+watchdogLimit {
			return
		}
		if err != nil {
			sleep(relaunchFirst)
		}
	}
	if len(w.runs) > 0 {
		w.stderrLog.Warn("watchdog: the guard died; its commands are gone", "guard_pid", w.init.Guard, "commands", len(w.runs), "took", (BootTime() - began).Round(time.Microsecond))
	}
}

// endOverdue kills the runs whose KillAt a stopped or hung guard has missed. It spares runs
// that the guard starts if it resumes.
func (w *watchdog) endOverdue() {
	started := slices.DeleteFunc(slices.Collect(maps.Values(w.runs)), func(r record) bool { return r.PGID == 0 })
	overdue := processMatcher{records: started, mark: w.init.Mark, runs: w.runs}
	b := watchdogPacket{kind: packetKilled, run: slices.Max(slices.Collect(maps.Keys(w.runs)))}.encode()
	unix.Send(w.socket, b[:], unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
	for _, r := range started { // as in killOverdue; the scan below takes time too
		if leader, err := readProc(r.PGID); err == nil && leader.start == r.Start {
			unix.Kill(-r.PGID, unix.SIGSTOP)
		}
	}
	t, err := readProcTable()
	if err == nil {
		overdue.known = t.below(w.init.Guard)
		var left []Orphan
		if left, err = endRuns(overdue, BootTime()+hardStopRound); err == nil && len(left) == 0 {
			w.enforced = w.killAt
			return
		}
		err = errors.Join(err, fmt.Errorf("left: %v", left))
	}
	w.stderrLog.Error("watchdog: commands past their KillAt have not exited", "guard_pid", w.init.Guard, "error", err)
	sleep(relaunchFirst)
}

// below returns the live descendants of a guard, except this process.
func (t *procTable) below(guard int) map[int]match {
	set := map[int]proc{}
	t.descend(guard, set)
	delete(set, os.Getpid())
	all := map[int]match{}
	for pid, p := range set {
		if !p.ended() {
			all[pid] = match{proc: p}
		}
	}
	return all
}
