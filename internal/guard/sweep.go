//go:build linux

package guard

import (
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// maxReported bounds the number of descendants that are named in a report.
const maxReported = 10

// sweep advances the runs that are ending: it signals their processes outside the group, and
// reports runs that have none left. It also reaps orphans.
func (s *supervisor) sweep(now time.Duration) {
	retry := s.retryAt > 0 && now >= s.retryAt
	if !s.sweepDue && !retry && !s.anyLingerOver(now) {
		return
	}
	s.sweepDue = false
	var l childLister
	orphans, err := s.collectOrphans(&l)
	if err != nil {
		s.log(slog.LevelError, "cannot list the commands' processes", "error", err.Error())
		s.scheduleRetry(now)
		return
	}
	killing := false
	for _, r := range s.ending {
		if s.feed.KillAt > now && BootTime() >= s.feed.KillAt {
			s.sweepDue = true // killing comes first
			return
		}
		r.signalDue = r.signalDue || retry && r.killed
		s.sweepRun(&l, r, orphans.of(r), now)
		killing = killing || r.killed
	}
	if !killing {
		s.retryAt = 0
	} else if retry {
		s.scheduleRetry(BootTime())
	}
}

// anyLingerOver reports whether lingerOver holds for any ending run.
func (s *supervisor) anyLingerOver(now time.Duration) bool {
	for _, r := range s.ending {
		if r.lingerOver(now) {
			return true
		}
	}
	return false
}

// sweepRun advances one ending run, which has the given orphans.
func (s *supervisor) sweepRun(l *childLister, r *run, orphans []orphan, now time.Duration) {
	if r.exited() && len(orphans) == 0 {
		s.finish(r)
		return
	}
	if r.lingerOver(now) {
		s.reportStopped(r, s.members(l, r, orphans, false))
		s.stop(r, ReasonExited, now+r.budget)
	}
	switch {
	case r.signalDue && r.killed:
		unix.Kill(-r.pid, unix.SIGKILL)
		for _, p := range s.members(l, r, orphans, !r.exited()) {
			if p.pgid != r.pid {
				p.signal(unix.SIGKILL)
			}
		}
	case r.killed:
	case r.signalDue:
		unix.Kill(-r.pid, unix.SIGCONT) // so that a stopped process can handle its SIGTERM
		members := s.members(l, r, orphans, !r.exited())
		s.terminate(r, slices.DeleteFunc(members, func(p proc) bool { return p.pgid == r.pid && r.termByStop }))
		s.sweepDue = true // for processes that became orphans after the list was read
	case r.stopping || r.exited() && r.termSentAt > 0:
		// Signal the orphans that missed SIGTERM. Those that got it stop their own children.
		orphans = slices.DeleteFunc(slices.Clone(orphans), func(o orphan) bool { return s.gotTerm(r, o.proc) })
		s.terminate(r, s.members(l, r, orphans, false))
	}
	r.signalDue = false
}

// gotTerm reports whether a process of the run was sent SIGTERM. While the command lives, that
// is assumed of its whole group, so that processes started by its handler can finish.
func (s *supervisor) gotTerm(r *run, p proc) bool {
	return s.descendants[p.id()].gotTerm || p.pgid == r.pid && (!r.exited() || p.start < uint64(r.termSentAt/clockTick))
}

// terminate sends SIGTERM, and SIGCONT, to those of the processes that have not had it.
func (s *supervisor) terminate(r *run, procs []proc) {
	for _, p := range procs {
		if !s.gotTerm(r, p) {
			s.descendants[p.id()] = descendant{run: s.descendants[p.id()].run, gotTerm: true}
			p.signal(unix.SIGTERM)
			p.signal(unix.SIGCONT)
		}
	}
}

// reportStopped logs the descendants that are being stopped because their command has exited.
func (s *supervisor) reportStopped(r *run, procs []proc) {
	procs = slices.DeleteFunc(procs, func(p proc) bool { return p.dying })
	if len(procs) == 0 {
		return
	}
	for _, p := range procs[:min(len(procs), maxReported)] {
		name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", p.pid))
		r.stopped = append(r.stopped, fmt.Sprintf("%q (pid %d)", strings.TrimSuffix(string(name), "\n"), p.pid))
	}
	if len(procs) > maxReported {
		r.stopped = append(r.stopped, fmt.Sprintf("%d more", len(procs)-maxReported))
	}
	s.log(slog.LevelWarn, "the command has exited; stopping the processes that it left running", "key", r.key, "processes", strings.Join(r.stopped, ", "))
}

// scheduleRetry schedules another check, with exponential backoff.
func (s *supervisor) scheduleRetry(now time.Duration) {
	s.retryWait = min(max(s.retryWait*2, retryFirst), retryLast)
	s.retryAt = now + s.retryWait
}

// noChildrenLeft kills all remaining descendants of the guard and reports whether there were
// none. Only ECHILD from the kernel counts: orphans become the guard's children, so no child
// means no descendant. The watchdog is killed last, when a scan finds no other child. That
// scan may be wrong, but the result does not depend on it.
func (s *supervisor) noChildrenLeft(now time.Duration) bool {
	for {
		pid, err := unix.Wait4(-1, nil, unix.WNOHANG, nil)
		if err == unix.EINTR {
			continue
		}
		if err == unix.ECHILD {
			return true
		}
		if pid <= 0 {
			break
		}
		if pid == s.watchdog.pid {
			s.watchdog.pid = 0
		}
	}
	s.scheduleRetry(now)
	var l childLister
	children, err := l.children(os.Getpid())
	switch {
	case err != nil:
		s.log(slog.LevelError, "cannot list the commands' processes", "error", err.Error())
	case len(children) == 1 && children[0] == s.watchdog.pid:
		unix.Kill(s.watchdog.pid, unix.SIGKILL)
	default:
		for _, p := range l.appendBelow(nil, os.Getpid()) {
			if p.pid != s.watchdog.pid {
				p.signal(unix.SIGKILL)
			}
		}
	}
	return false
}
