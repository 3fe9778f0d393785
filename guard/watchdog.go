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

	"github.com/miwnode/miwnode/internal/asynclog"
)

// watcherName is the title of a watcher. It does not hold the program's name, so that what kills everything of that name misses it.
const watchdogName = "miw-watch"

const (
	watchdogGrace    = 50 * time.Millisecond // behind KillAt, within the margin to the lease's end
	watchdogLimit    = time.Minute           // of trying to end what a dead guard has left
	watchdogRetryMax = time.Minute           // the longest between two tries to have a watcher
)

// wordKind is what a word between a guard and its watcher is about.
type packetKind uint64

const (
	packetFeed   packetKind = iota + 1 // to the watcher: the newest KillAt
	packetRun                          // to the watcher: a run that is about to begin, and the newest KillAt
	packetEnd                          // to the watcher: all of a run is gone
	packetKilled                       // to the guard: the runs up to this one are being killed
)

// word is one packet. It is of a fixed size, so that a watcher that is fed for years makes no garbage.
type watchdogPacket struct {
	kind   packetKind
	run    uint64
	pgid   int
	start  uint64
	killAt time.Duration
}

const packetSize = 5 * 8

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

// hearWord reads a word if there is one. It returns an error that is not EAGAIN when there will be none any more.
func readPacket(fd int) (watchdogPacket, error) {
	var b [packetSize]byte
	for {
		n, _, err := unix.Recvfrom(fd, b[:], unix.MSG_DONTWAIT)
		switch {
		case err == unix.EINTR:
		case err != nil:
			return watchdogPacket{}, err
		case n != packetSize:
			return watchdogPacket{}, errFrame // its end, above all
		default:
			return decodePacket(b[:]), nil
		}
	}
}

// watcherInit is the first packet.
type watchdogInit struct {
	Mark  string   `json:"mark"`
	Guard int      `json:"guard"`
	Notes logStyle `json:"notes"`
}

// watch is the guard's end of the line to its watcher: the process that ends the guard's runs if the guard is killed, or is not there
// at their KillAt. It is a child of the guard: the only one that may be left when no run is.
type watchdogHandle struct {
	pid           int // 0 without one; not reaped before it is 0
	fd            int // -1 without one
	began         time.Duration
	retryAt       time.Duration // not to be started before
	retryWait     time.Duration
	failureLogged bool // that it can't be started has been said
}

// startWatcher forks a watcher and tells it of all runs.
func (s *supervisor) startWatchdog(now time.Duration) {
	pid, fd, err := forkWatchdog(watchdogInit{Mark: s.guardMark, Guard: os.Getpid(), Notes: s.style}, s.initLock)
	if err != nil {
		s.watchdog.postpone(now)
		if !s.watchdog.failureLogged {
			s.watchdog.failureLogged = true
			s.log(slog.LevelError, "no watcher: if node and guard are killed or stopped together, what commands have started may outlive their lease", "error", err.Error())
		}
		return
	}
	s.watchdog.pid, s.watchdog.fd, s.watchdog.began, s.watchdog.failureLogged = pid, fd, now, false
	for _, r := range s.runs {
		s.sendToWatchdog(s.runPacket(r))
	}
}

func (h *watchdogHandle) postpone(now time.Duration) {
	h.retryWait = min(max(2*h.retryWait, relaunchFirst), watchdogRetryMax)
	h.retryAt = now + h.retryWait
}

func forkWatchdog(init watchdogInit, initLock int) (pid, fd int, err error) {
	first, err := json.Marshal(init)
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
	null, err := unix.Open("/dev/null", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, -1, fmt.Errorf("open /dev/null: %w", err)
	}
	defer unix.Close(null)
	if _, err := unix.Write(pair[0], first); err != nil {
		return 0, -1, fmt.Errorf("talk to the new process: %w", err)
	}
	env := []string{roleVariable + "=" + roleWatchdog, "GOGC=off", "GOMAXPROCS=1"}
	if outer := os.Getenv(runVariable); outer != "" {
		env = append(env, runVariable+"="+outer) // of a guard whose command this one's owner is
	}
	pid, err = syscall.ForkExec("/proc/self/exe", []string{watchdogName}, &syscall.ProcAttr{
		Dir: "/",
		Env: env,
		Files: []uintptr{
			uintptr(null), uintptr(null), 2,
			watchdogSocketFD: uintptr(pair[1]), watchdogGuardFD: uintptr(self), watchdogLockFD: uintptr(cmp.Or(initLock, null)),
		},
		Sys: &syscall.SysProcAttr{Setsid: true},
	})
	if err != nil {
		return 0, -1, fmt.Errorf("fork: %w", err)
	}
	return pid, pair[0], nil
}

// wordOf tells the watcher of a run.
func (s *supervisor) runPacket(r *run) watchdogPacket {
	return watchdogPacket{kind: packetRun, run: r.id, pgid: r.pid, start: r.start, killAt: s.feed.KillAt}
}

// tellWatcher never waits: a watcher whose socket is full is as good as none.
func (s *supervisor) sendToWatchdog(p watchdogPacket) {
	if s.watchdog.fd < 0 {
		return
	}
	b := p.encode()
	for {
		err := unix.Send(s.watchdog.fd, b[:], unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			s.dropWatchdog(BootTime())
		}
		return
	}
}

// loseWatcher lets go of a watcher that has ended or does not listen. Its process is reaped with the orphans.
func (s *supervisor) dropWatchdog(now time.Duration) {
	unix.Close(s.watchdog.fd)
	if s.watchdog.pid > 0 {
		unix.Kill(s.watchdog.pid, unix.SIGKILL)
	}
	s.watchdog.pid, s.watchdog.fd = 0, -1
	if now-s.watchdog.began > watchdogRetryMax {
		s.watchdog.retryWait = 0
	}
	s.watchdog.postpone(now)
	if s.needsWatchdog() {
		s.log(slog.LevelWarn, "the watcher has ended: another is started")
	}
}

// watches tells whether there is anything for a watcher to watch.
func (s *supervisor) needsWatchdog() bool {
	return len(s.runs) > 0 && s.stage != stageKilling && s.stage != stageClosing
}

// tendWatcher hears what the watcher has done, and replaces one that has ended.
func (s *supervisor) maintainWatchdog(now time.Duration) {
	for s.watchdog.fd >= 0 {
		p, err := readPacket(s.watchdog.fd)
		if err == unix.EAGAIN {
			break
		}
		if err != nil {
			s.dropWatchdog(now)
			break
		}
		for _, r := range s.runs {
			if p.kind != packetKilled || r.id > p.run || r.killed {
				continue
			}
			s.log(slog.LevelWarn, "the guard was not there at KillAt: command killed by its watcher", "key", r.key, "pid", fmt.Sprint(r.pid))
			if r.reason == "" {
				r.reason = ReasonDeadline
			}
			s.kill(r)
		}
	}
	if s.watchdog.fd < 0 && s.needsWatchdog() && now >= s.watchdog.retryAt {
		s.startWatchdog(now)
	}
}

// watcher is the process: it blocks until the guard is dead, or has let a KillAt pass.
type watchdog struct {
	init      watchdogInit
	socket    int // -1 once the guard has let go of it
	guard     int // pidfd
	timer     bootTimer
	stderrLog *slog.Logger
	runs      map[uint64]record
	killAt    time.Duration
	enforced  time.Duration // the KillAt that has been seen to
}

// watcherMain is the life of a watcher.
func watchdogMain() int {
	// As the guard: what a service manager sends to all of them does not end it before its time.
	signal.Ignore(syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGPIPE, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGALRM)
	closeInherited(watchdogFDs)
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
		return 1 // the guard sees it end
	}
	w.stderrLog = w.init.Notes.logger(os.Stderr)
	releaseImage()
	debug.FreeOSMemory()
	debug.SetMemoryLimit(16 << 20) // what it collects at, if ever
	for !w.step() {
	}
	asynclog.Flush(w.stderrLog)
	return 0
}

// step waits for something to do and does it. It returns whether there is nothing more.
func (w *watchdog) step() (done bool) {
	w.timer.set(w.due())
	fds := []unix.PollFd{{Fd: int32(w.guard), Events: unix.POLLIN}, {Fd: int32(w.timer.fd), Events: unix.POLLIN}, {Fd: int32(w.socket), Events: unix.POLLIN}}
	if _, err := unix.Poll(fds, -1); err != nil {
		return false // EINTR
	}
	var b [8]byte
	unix.Read(w.timer.fd, b[:])
	w.readPackets() // before a deadline is looked at, which may have moved
	if fds[0].Revents != 0 {
		w.endAll()
		return true
	}
	if due := w.due(); due > 0 && BootTime() >= due {
		w.endOverdue()
	}
	return false
}

// due is when to end what the guard should have ended; 0 is never.
func (w *watchdog) due() time.Duration {
	if w.socket < 0 || len(w.runs) == 0 || w.killAt == w.enforced {
		return 0
	}
	return w.killAt + watchdogGrace
}

func (w *watchdog) readPackets() {
	for w.socket >= 0 {
		m, err := readPacket(w.socket)
		if err == unix.EAGAIN {
			return
		}
		if err != nil {
			unix.Close(w.socket)
			w.socket = -1
			return
		}
		switch m.kind {
		case packetRun:
			w.runs[m.run] = record{Run: m.run, PGID: m.pgid, Start: m.start, SID: w.init.Guard}
			w.killAt = m.killAt
		case packetFeed:
			w.killAt = m.killAt
		case packetEnd:
			delete(w.runs, m.run)
		}
	}
}

// endAll ends what a dead guard has left.
func (w *watchdog) endAll() {
	began := BootTime()
	all := processMatcher{records: slices.Collect(maps.Values(w.runs)), mark: w.init.Mark}
	for {
		left, err := endRuns(all, BootTime()+hardStopRound)
		if err == nil && len(left) == 0 {
			break
		}
		w.stderrLog.Error("watcher: commands of a dead guard do not end", "guard_pid", w.init.Guard, "left", fmt.Sprint(left), "error", err)
		if BootTime() > began+watchdogLimit {
			return
		}
		if err != nil {
			sleep(relaunchFirst)
		}
	}
	if len(w.runs) > 0 {
		w.stderrLog.Warn("watcher: the guard died: its commands are gone", "guard_pid", w.init.Guard, "commands", len(w.runs), "took", (BootTime() - began).Round(time.Microsecond))
	}
}

// endOverdue ends the runs whose KillAt a guard that is stopped, or hung, has let pass. What it starts should it go on is spared.
func (w *watchdog) endOverdue() {
	overdue := processMatcher{records: slices.Collect(maps.Values(w.runs)), mark: w.init.Mark, runs: slices.Sorted(maps.Keys(w.runs))}
	b := watchdogPacket{kind: packetKilled, run: slices.Max(overdue.runs)}.encode()
	unix.Send(w.socket, b[:], unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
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
	w.stderrLog.Error("watcher: commands past their KillAt do not end", "guard_pid", w.init.Guard, "error", err)
	sleep(relaunchFirst)
}

// below returns the processes below a guard, but for this one.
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
