//go:build linux

package guard

import (
	"fmt"
	"log/slog"
	"math"
	"time"

	"golang.org/x/sys/unix"
)

// run is one command and its descendants.
type run struct {
	id  uint64
	key string

	budget, linger, lingerAfterTerm time.Duration // see Spec

	pid   int // also the process group ID; the command is reaped last, so the ID is not reused
	pidfd int // open until the command has exited, unless the run is unwatched
	start uint64

	exitedAt   time.Duration // when the command exited; 0 while it runs. Descendants may remain.
	termSentAt time.Duration // when the group got SIGTERM; 0 if never
	termByStop bool          // that SIGTERM was part of stopping the run
	stopping   bool          // all its processes are told to stop
	killAt     time.Duration // 0 until the run is stopping
	killed     bool          // SIGKILL is being sent
	signalDue  bool          // the next sweep signals the processes outside the group
	reason     Reason        // why the run is stopping

	descendants []procID // its keys in supervisor.descendants
	stopped     []string // the descendants that were stopped after the command had exited
}

func (r *run) exited() bool { return r.exitedAt > 0 }

// lingerUntil returns the time at which the descendants of an exited command are stopped, or 0
// if they run until the node stops them.
func (r *run) lingerUntil() time.Duration {
	switch {
	case r.termSentAt == 0:
		return r.exitedAt + r.linger
	case r.lingerAfterTerm < 0:
		return 0
	}
	return max(r.exitedAt, r.termSentAt+r.lingerAfterTerm)
}

// lingerOver reports whether the descendants of an ending run are due to be stopped.
func (r *run) lingerOver(now time.Duration) bool {
	at := r.lingerUntil()
	return !r.stopping && at > 0 && now >= at
}

// signal sends a signal from the node to the process group. It skips SIGTERM if the run is
// already stopping.
func (s *supervisor) signal(r *run, sig unix.Signal) {
	if r.killed || sig == unix.SIGTERM && r.stopping {
		return
	}
	switch sig {
	case unix.SIGTERM:
		r.termSentAt = BootTime()
	case unix.SIGINT, unix.SIGQUIT:
		s.checkExit(r)
		if r.exited() { // a shell's background jobs ignore these two
			r.linger, r.lingerAfterTerm = 0, 0
		}
	}
	unix.Kill(-r.pid, sig)
	s.sweepDue = s.sweepDue || r.exited()
}

// stop sends SIGTERM now and schedules SIGKILL for killAt, or for the feed's KillAt if that is
// earlier. If that time has passed, it sends only SIGKILL. For a run that is already stopping,
// it can only bring the SIGKILL forward. It signals the process group, and leaves other
// processes to the next sweep.
func (s *supervisor) stop(r *run, why Reason, killAt time.Duration) {
	killAt = min(killAt, s.feed.KillAt)
	if r.killAt == 0 || killAt < r.killAt {
		r.killAt = killAt
	}
	if r.reason == "" {
		r.reason = why
	}
	now := BootTime()
	switch {
	case r.killed:
	case killAt <= now:
		s.kill(r)
	case !r.stopping:
		r.stopping, r.signalDue = true, true
		s.markEnding(r)
		if r.termSentAt == 0 { // many programs treat a second SIGTERM as a request to quit at once
			r.termSentAt, r.termByStop = now, true
			unix.Kill(-r.pid, unix.SIGTERM)
		}
	}
}

// kill sends SIGKILL, which sweep repeats until all processes of the run are gone.
func (s *supervisor) kill(r *run) {
	r.stopping, r.killed, r.signalDue = true, true, true
	unix.Kill(-r.pid, unix.SIGKILL)
	s.markEnding(r)
	s.retryWait, s.retryAt = retryFirst, BootTime()+retryFirst
}

func (s *supervisor) markEnding(r *run) {
	s.ending[r.id], s.sweepDue = r, true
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
	if len(s.runs) == 0 || now < s.feed.StopAt {
		return
	}
	var late []*run
	for _, r := range s.runs {
		if !r.stopping {
			late = append(late, r)
		}
	}
	deprioritize(late)
	for _, r := range late {
		if BootTime() >= s.feed.KillAt {
			break // the next step kills them
		}
		s.stop(r, ReasonDeadline, s.feed.KillAt)
	}
	s.warn(late, "lease not renewed in time; stopping the command")
}

// deprioritize lowers the priority of many runs that are about to be woken together, until they
// have the CPU share of about maxShare processes. Otherwise their SIGTERM handlers would keep the
// guard from signalling the rest in time, and from killing them at KillAt. Raising the guard's own
// priority needs a privilege.
func deprioritize(runs []*run) {
	const maxShare, weightPerStep = 16, 1.25
	if len(runs) <= maxShare {
		return
	}
	own, err := unix.Getpriority(unix.PRIO_PROCESS, 0) // 20 minus the nice value
	if err != nil {
		return
	}
	steps := int(math.Log(float64(len(runs))/maxShare) / math.Log(weightPerStep))
	for _, r := range runs {
		unix.Setpriority(unix.PRIO_PGRP, r.pid, 20-own+steps) // the kernel caps it at 19
	}
}

// killOverdue starts killing the runs whose KillAt has passed.
func (s *supervisor) killOverdue(now time.Duration) {
	runs := s.ending
	if s.feed != nil && now >= s.feed.KillAt {
		runs = s.runs
	}
	var overdue, late []*run
	for _, r := range runs {
		if !r.killed && now >= s.killAt(r) {
			overdue = append(overdue, r)
		}
	}
	// A killed process takes the CPU to tear itself down, and would delay the signals to the others.
	// Suspending them all first is many times faster.
	for _, r := range overdue {
		unix.Kill(-r.pid, unix.SIGSTOP)
	}
	for _, r := range overdue {
		if !r.stopping {
			late = append(late, r)
		}
		s.stop(r, ReasonDeadline, now)
	}
	s.warn(late, "lease not renewed in time; killing the command")
}

// warn logs one record for all the runs.
func (s *supervisor) warn(runs []*run, text string) {
	if len(runs) == 1 {
		s.log(slog.LevelWarn, text, "key", runs[0].key, "pid", fmt.Sprint(runs[0].pid))
	} else if len(runs) > 1 {
		s.log(slog.LevelWarn, text, "commands", fmt.Sprint(len(runs)))
	}
}

// collectExits notes which commands have exited.
func (s *supervisor) collectExits() {
	var events [128]unix.EpollEvent
	for n := len(events); n == len(events); {
		n, _ = unix.EpollWait(s.exits, events[:], 0)
		for _, e := range events[:max(n, 0)] {
			if r := s.leaders[int(e.Fd)]; r != nil {
				s.checkExit(r)
			}
		}
	}
}

// checkExit notes whether a command has exited. It leaves the command a zombie, so that its
// process and group ID are not reused until the whole run is gone.
func (s *supervisor) checkExit(r *run) {
	info, ok := peekChild(unix.P_PID, r.pid, unix.WEXITED|unix.WNOWAIT)
	if r.exited() || !ok {
		return
	}
	if s.unwatched[r.id] == nil {
		unix.Close(r.pidfd)
	}
	delete(s.unwatched, r.id)
	r.exitedAt = BootTime()
	if info.code != childExited {
		r.linger = 0 // the command was interrupted, so its descendants have nothing to finish
	}
	s.markEnding(r)
	if !s.ownsSession() {
		s.control.send(message{Paused: &pausedMessage{Run: r.id, Exited: true, Signal: info.signal()}})
	}
}

// reportSuspended tells a node that shares its terminal which commands were stopped by a signal.
func (s *supervisor) reportSuspended() {
	for _, r := range s.runs {
		if info, ok := peekChild(unix.P_PID, r.pid, unix.WSTOPPED); ok {
			s.control.send(message{Paused: &pausedMessage{Run: r.id, Signal: info.signal()}})
		}
	}
}

// finish reports the exit of a run of which only the command's zombie is left.
func (s *supervisor) finish(r *run) {
	var ws unix.WaitStatus
	if _, err := s.reap(r.pid, &ws, r); err != nil && err != unix.ECHILD {
		return
	}
	delete(s.runs, r.id)
	delete(s.ending, r.id)
	delete(s.leaders, r.pid)
	for _, id := range r.descendants {
		delete(s.descendants, id)
	}
	s.recordEnd(r.id)
	status := Status{Code: ws.ExitStatus(), Reason: r.reason, Killed: r.killed}
	if status.Reason == "" {
		status.Reason = ReasonExited
	}
	if ws.Signaled() {
		status.Code, status.Signal = -1, ws.Signal()
	}
	s.control.send(message{Ended: &endedMessage{Run: r.id, Status: status, Stopped: r.stopped}})
}

// recordEnd tells the watchdog and the runs file that a run has no processes.
func (s *supervisor) recordEnd(run uint64) {
	s.sendToWatchdog(watchdogPacket{kind: packetEnd, run: run})
	if s.journal != nil {
		s.journal.end(run)
	}
}
