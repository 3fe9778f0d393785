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

// run is one command and everything it has started.
type run struct {
	id     uint64
	key    string
	token  uint64
	budget time.Duration

	pid   int // of the command, which leads the group of the same number. It is reaped last, so the number stays its own
	start uint64
	shim  shimConn

	began       bool           // it is no shim any more, and the node knows
	failed      bool           // the node knows that it did not start
	exited      bool           // the command itself has; it may have left others
	termSentAt  time.Duration  // when its group had a TERM that the node sent; 0: never
	stopping    bool           // TERM was sent to all of it, and it is to end
	killAt      time.Duration  // 0 while nobody told it to stop
	killed      bool           // KILL is being sent
	reason      Reason         // why it was told
	descendants map[int]uint64 // members outside the group, as far as they were seen: start by PID
}

// spawn forks the shim of a command and asks for its record.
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
		s.fail(r, refusedSystem, 0, fmt.Errorf("look at the new process: %w", err))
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

// takeRecords lets those run whose record is on disk.
func (s *supervisor) takeRecords() {
	if s.journal == nil {
		return
	}
	for _, done := range s.journal.take() {
		r := s.runs[done.run]
		switch {
		case r == nil:
			s.journal.end(done.run) // it ended before it was recorded
		case done.err != nil:
			s.fail(r, refusedRecord, 0, done.err)
		case !r.stopping:
			s.release(r)
		}
	}
}

// let tells a shim to become its command.
func (s *supervisor) release(r *run) {
	if err := r.shim.release(); err != nil {
		s.fail(r, refusedSystem, 0, fmt.Errorf("talk to the new process: %w", err))
	}
}

// hearShims finds out which shims have become their commands and which could not.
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

// fail tells the node that a command was not started, and ends what there is of it.
func (s *supervisor) fail(r *run, why string, code int, err error) {
	if !r.began && !r.failed {
		s.control.send(message{Refused: &refusedMessage{Run: r.id, Why: why, Code: code, Reason: err.Error()}})
	}
	r.failed = true
	r.shim.close()
	s.kill(r)
}

// stop tells a run to end: TERM now, KILL at the instant, and no later than the feed allows. Where that has passed, KILL is all there
// is. A run that was told before is only hurried.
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

// kill sends KILL from now on until all of the run is gone.
func (s *supervisor) kill(r *run) {
	r.stopping, r.killed = true, true
	unix.Kill(-r.pid, unix.SIGKILL)
	s.retryWait, s.retryAt = retryFirst, BootTime()+retryFirst
}

// killAt is when a run gets KILL, as things stand.
func (s *supervisor) killAt(r *run) time.Duration {
	if r.killAt == 0 || s.feed.KillAt < r.killAt {
		return s.feed.KillAt
	}
	return r.killAt
}

// enforce holds the runs to their deadlines.
func (s *supervisor) enforce(now time.Duration) {
	s.killOverdue(now)
	for _, r := range s.runs {
		if !r.stopping && now >= s.feed.StopAt {
			s.log(slog.LevelWarn, "lease not renewed in time: command told to stop", "key", r.key, "pid", fmt.Sprint(r.pid))
			s.stop(r, ReasonDeadline, s.feed.KillAt)
		}
	}
}

// killOverdue begins to kill those runs whose KillAt has passed.
func (s *supervisor) killOverdue(now time.Duration) {
	for _, r := range s.runs {
		if r.killed || now < s.killAt(r) {
			continue
		}
		if !r.stopping {
			s.log(slog.LevelWarn, "lease not renewed in time: command killed", "key", r.key, "pid", fmt.Sprint(r.pid))
		}
		if r.reason == "" {
			r.reason = ReasonDeadline
		}
		s.kill(r)
	}
}

// reap finds out which commands have exited. It leaves them as zombies: their number, and their group's, stays theirs until
// the last of the run is gone.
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
		s.pollShims() // it may have failed with a last word
		if r.shim.fd >= 0 {
			s.fail(r, refusedSystem, 0, errors.New("the new process ended before it became the command"))
		}
		if r.reason == "" {
			r.reason = ReasonExited
		}
	}
}

// finish reports a run of which nothing is left but the zombie of its command.
func (s *supervisor) finish(r *run) {
	s.reapOrphans() // who is told that nothing is left finds no zombie of it either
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
