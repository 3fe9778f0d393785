//go:build linux

package guard

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// run is one command and its descendants.
type run struct {
	id     uint64
	key    string
	token  uint64
	budget time.Duration

	pid   int // also the process group ID; the command is reaped last, so the ID is not reused
	start uint64
	shim  shimConn

	began       bool           // the shim has executed the command, and the node was notified
	failed      bool           // the node was notified that the start failed
	exited      bool           // the command has exited; descendants may remain
	termSentAt  time.Duration  // when the node sent SIGTERM to the group; 0 if never
	stopping    bool           // all its processes were signalled to stop
	killAt      time.Duration  // 0 until the run is stopping
	killed      bool           // SIGKILL is being sent
	reason      Reason         // why the run is stopping
	descendants map[int]uint64 // start times of the known descendants, by PID
}

// spawn forks the shim of a command and queues its record.
func (s *supervisor) spawn(m *spawnMessage, files []int) {
	if s.stage != stageServing || s.feed == nil || BootTime() >= s.feed.StopAt {
		s.control.send(message{Refused: &refusedMessage{Run: m.Run, Why: refusedNotFed, Reason: ErrNotFed.Error()}})
		return
	}
	pid, shim, err := startShim(m, files, s.mark, s.guardMark)
	if err != nil {
		s.control.send(message{Refused: &refusedMessage{Run: m.Run, Why: refusedSystem, Reason: err.Error()}})
		return
	}
	r := &run{id: m.Run, key: m.Key, token: m.Token, budget: m.Budget, pid: pid, shim: shim, descendants: map[int]uint64{}}
	s.runs[r.id] = r
	p, err := readProc(pid)
	if err != nil {
		s.fail(r, refusedSystem, 0, fmt.Errorf("inspect the new process: %w", err))
		return
	}
	r.start = p.start
	if s.watchdog.fd >= 0 {
		s.sendToWatchdog(s.runPacket(r))
	} else if now := BootTime(); now >= s.watchdog.retryAt {
		s.startWatchdog(now)
	}
	if s.journal == nil {
		s.release(r)
		return
	}
	ns, err := pidNamespace()
	if err != nil {
		s.fail(r, refusedSystem, 0, err)
		return
	}
	s.journal.add(record{Run: r.id, Namespace: ns, Init: s.initLock > 0, PGID: pid, Start: r.start, SID: p.sid, Key: r.key, Token: r.token})
}

// takeRecords releases the shims whose records are on disk.
func (s *supervisor) takeRecords() {
	if s.journal == nil {
		return
	}
	for _, done := range s.journal.take() {
		r := s.runs[done.run]
		switch {
		case r == nil:
			s.journal.end(done.run) // the run ended before it was recorded
		case done.err != nil:
			s.fail(r, refusedRecord, 0, done.err)
		case !r.stopping:
			s.release(r)
		}
	}
}

// release lets a shim execute its command.
func (s *supervisor) release(r *run) {
	if err := r.shim.release(); err != nil {
		s.fail(r, refusedSystem, 0, fmt.Errorf("write to the new process: %w", err))
	}
}

// pollShims checks which shims have executed their commands and which have failed.
func (s *supervisor) pollShims() {
	for _, r := range s.runs {
		if r.shim.fd < 0 {
			continue
		}
		failure, done := r.shim.readResult()
		switch {
		case !done:
		case failure != nil:
			s.fail(r, refusedCommand, failure.Code, errors.New(failure.Reason))
		case r.stopping:
			s.fail(r, refusedNotFed, 0, ErrNotFed)
		default:
			r.began = true
			s.control.send(message{Started: &startedMessage{Run: r.id, PID: r.pid, Start: r.start, SID: os.Getpid()}})
		}
	}
}

// fail notifies the node that a command did not start, and kills its processes.
func (s *supervisor) fail(r *run, why string, code int, err error) {
	if !r.began && !r.failed {
		s.control.send(message{Refused: &refusedMessage{Run: r.id, Why: why, Code: code, Reason: err.Error()}})
	}
	r.failed = true
	r.shim.close()
	s.kill(r)
}

// stop sends SIGTERM now and schedules SIGKILL for killAt, or for the feed's KillAt if that is
// earlier. If that time has passed, it sends only SIGKILL. For a run that is already stopping,
// it can only bring the SIGKILL forward.
func (s *supervisor) stop(r *run, why Reason, killAt time.Duration) {
	killAt = min(killAt, s.feed.KillAt)
	if r.killAt == 0 || killAt < r.killAt {
		r.killAt = killAt
	}
	if r.reason == "" {
		r.reason = why
	}
	if killAt <= BootTime() {
		if !r.killed {
			s.kill(r)
		}
		return
	}
	if !r.stopping {
		r.stopping = true
		s.terminate(r)
	}
}

// kill sends SIGKILL, which sweep repeats until all processes of the run are gone.
func (s *supervisor) kill(r *run) {
	r.stopping, r.killed = true, true
	unix.Kill(-r.pid, unix.SIGKILL)
	s.retryWait, s.retryAt = retryFirst, BootTime()+retryFirst
}

// killAt returns the time at which a run is currently due to get SIGKILL.
func (s *supervisor) killAt(r *run) time.Duration {
	if r.killAt == 0 || s.feed.KillAt < r.killAt {
		return s.feed.KillAt
	}
	return r.killAt
}

// enforce applies the deadlines to all runs.
func (s *supervisor) enforce(now time.Duration) {
	s.killOverdue(now)
	for _, r := range s.runs {
		if !r.stopping && now >= s.feed.StopAt {
			s.log(slog.LevelWarn, "lease not renewed in time; stopping the command", "key", r.key, "pid", fmt.Sprint(r.pid))
			s.stop(r, ReasonDeadline, s.feed.KillAt)
		}
	}
}

// killOverdue starts killing the runs whose KillAt has passed.
func (s *supervisor) killOverdue(now time.Duration) {
	for _, r := range s.runs {
		if r.killed || now < s.killAt(r) {
			continue
		}
		if !r.stopping {
			s.log(slog.LevelWarn, "lease not renewed in time; killing the command", "key", r.key, "pid", fmt.Sprint(r.pid))
		}
		if r.reason == "" {
			r.reason = ReasonDeadline
		}
		s.kill(r)
	}
}

// reap checks which commands have exited. It leaves them as zombies, so that their process and
// group IDs are not reused until the whole run is gone.
func (s *supervisor) reap() {
	if s.stage == stageKilling || s.stage == stageClosing {
		return
	}
	for _, r := range s.runs {
		if r.exited {
			continue
		}
		var info unix.Siginfo
		err := unix.Waitid(unix.P_PID, r.pid, &info, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil)
		if err != nil || info.Signo == 0 {
			continue
		}
		r.exited = true
		s.pollShims() // the shim may have reported a failure
		if r.shim.fd >= 0 {
			s.fail(r, refusedSystem, 0, errors.New("the new process exited before it executed the command"))
		}
		if r.reason == "" {
			r.reason = ReasonExited
		}
	}
}

// finish reports the exit of a run of which only the command's zombie is left.
func (s *supervisor) finish(r *run) {
	s.reapOrphans() // so that the run has no zombies when its exit is reported
	var ws unix.WaitStatus
	if _, err := unix.Wait4(r.pid, &ws, unix.WNOHANG, nil); err != nil && err != unix.ECHILD {
		return
	}
	delete(s.runs, r.id)
	s.sendToWatchdog(watchdogPacket{kind: packetEnd, run: r.id})
	if s.journal != nil {
		s.journal.end(r.id)
	}
	if r.failed {
		return
	}
	status := Status{Code: ws.ExitStatus(), Reason: r.reason, Killed: r.killed}
	if ws.Signaled() {
		status.Code, status.Signal = -1, ws.Signal()
	}
	s.control.send(message{Ended: &endedMessage{Run: r.id, Status: status}})
}
