//go:build linux

package guard

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// sweep advances the runs that are ending: it stops and later kills their remaining processes,
// and reports runs that have none left. It also reaps orphans.
func (s *supervisor) sweep(now time.Duration) {
	s.reapOrphans()
	ending := false
	for _, r := range s.runs {
		ending = ending || r.exited || r.killed
	}
	if !ending {
		s.retryAt = 0
		return
	}
	t, err := readProcTable()
	if err != nil {
		s.log(slog.LevelError, "cannot list the commands' processes", "error", err.Error())
		s.scheduleRetry(now)
		return
	}
	s.attribute(t)
	waiting := false
	for _, r := range s.runs {
		if !r.exited && !r.killed {
			continue
		}
		members := t.members(r)
		if r.exited && len(members) == 0 {
			s.finish(r)
			continue
		}
		if !r.stopping {
			// The command exited by itself and left descendants.
			s.stop(r, r.reason, now+r.budget)
			waiting = waiting || r.killed
			continue
		}
		if r.killed {
			unix.Kill(-r.pid, unix.SIGKILL)
			r.signalOutsideGroup(members, syscall.SIGKILL)
			waiting = true
		}
	}
	if waiting {
		s.scheduleRetry(now)
	} else {
		s.retryAt = 0
	}
}

// scheduleRetry schedules another check, with exponential backoff.
func (s *supervisor) scheduleRetry(now time.Duration) {
	s.retryWait = min(max(s.retryWait*2, retryFirst), retryLast)
	s.retryAt = now + s.retryWait
}

// attribute assigns to runs the orphans that the kernel has reparented to the guard. With the
// parent gone, the evidence is the orphan's process group, MIW_RUN in its initial environment,
// and whether it was seen as a run's descendant before. An orphan without evidence is assigned
// to every ending run that could have started it.
func (s *supervisor) attribute(t *procTable) {
	leaders := map[int]bool{}
	for _, r := range s.runs {
		leaders[r.pid] = true
		for pid, start := range r.descendants {
			if t.procs[pid].start != start {
				delete(r.descendants, pid)
			}
		}
		set := map[int]proc{}
		if !r.exited {
			t.descend(r.pid, set)
		}
		for pid, p := range t.procs {
			if p.pgid == r.pid && pid != r.pid {
				set[pid] = p
				t.descend(pid, set)
			}
		}
		r.remember(set)
	}
	for _, pid := range t.children[os.Getpid()] {
		if leaders[pid] || pid == s.watchdog.pid || s.known(pid) {
			continue
		}
		p, value, owned := t.procs[pid], runsOf(pid), false
		for _, r := range s.runs {
			if hasRun(value, s.mark, r.id) {
				owned = true
				r.descendants[pid] = p.start
			}
		}
		if owned {
			continue
		}
		for _, r := range s.runs {
			if p.start >= r.start && (r.exited || r.stopping) {
				r.descendants[pid] = p.start
			}
		}
	}
	for _, r := range s.runs {
		set := map[int]proc{}
		for pid := range r.descendants {
			t.descend(pid, set)
		}
		r.remember(set)
	}
}

// remember records processes as descendants of the run.
func (r *run) remember(set map[int]proc) {
	for pid, p := range set {
		if pid != r.pid {
			r.descendants[pid] = p.start
		}
	}
}

// known reports whether a process is a known descendant of any run.
func (s *supervisor) known(pid int) bool {
	for _, r := range s.runs {
		if _, ok := r.descendants[pid]; ok {
			return true
		}
	}
	return false
}

// members returns the live descendants of a run.
func (t *procTable) members(r *run) (all []proc) {
	for pid, start := range r.descendants {
		if p, ok := t.procs[pid]; ok && p.start == start && !p.ended() {
			all = append(all, p)
		}
	}
	return all
}

// signalOutsideGroup signals the members that are outside the run's process group. The caller
// signals the group.
func (r *run) signalOutsideGroup(members []proc, sig syscall.Signal) {
	for _, p := range members {
		if p.pgid != r.pid {
			p.signal(sig)
		}
	}
}

// signal sends a signal to the process group. It skips SIGTERM if the run is already stopping.
func (r *run) signal(sig syscall.Signal) {
	if sig == unix.SIGTERM {
		if r.stopping {
			return
		}
		r.termSentAt = BootTime()
	}
	unix.Kill(-r.pid, sig)
}

// terminate sends SIGTERM to all processes of a run, and SIGCONT so that stopped ones can
// handle it.
func (s *supervisor) terminate(r *run) {
	if r.termSentAt == 0 { // many programs treat a second SIGTERM as a request to quit at once
		unix.Kill(-r.pid, unix.SIGTERM)
	}
	unix.Kill(-r.pid, unix.SIGCONT)
	t, err := readProcTable()
	if err != nil {
		return // the group was signalled; the SIGKILL pass scans again
	}
	s.attribute(t)
	members := t.members(r)
	r.signalOutsideGroup(members, syscall.SIGTERM)
	r.signalOutsideGroup(members, syscall.SIGCONT)
	for _, p := range members { // group members that started after the earlier SIGTERM
		if r.termSentAt != 0 && r.exited && p.pgid == r.pid && p.start >= uint64(r.termSentAt/clockTick) {
			p.signal(syscall.SIGTERM)
		}
	}
}

// reapOrphans reaps the guard's zombie children, including former watchdogs, except the
// commands and the current watchdog.
func (s *supervisor) reapOrphans() {
	leaders := map[int]bool{}
	for _, r := range s.runs {
		leaders[r.pid] = true
	}
	for _, pid := range ownChildren() {
		if !leaders[pid] && pid != s.watchdog.pid {
			unix.Wait4(pid, nil, unix.WNOHANG, nil)
		}
	}
}

// ownChildren lists the direct children of this process, including zombies.
func ownChildren() (pids []int) {
	tasks, err := os.ReadDir("/proc/self/task")
	if err != nil {
		return nil
	}
	for _, task := range tasks {
		b, err := os.ReadFile("/proc/self/task/" + task.Name() + "/children")
		if errors.Is(err, os.ErrNotExist) {
			// The kernel does not provide these files, or the thread has exited.
			if t, err := readProcTable(); err == nil {
				return t.children[os.Getpid()]
			}
			return nil
		}
		for f := range bytes.FieldsSeq(b) {
			if pid, err := strconv.Atoi(string(f)); err == nil {
				pids = append(pids, pid)
			}
		}
	}
	return pids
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
	if s.watchdog.pid > 0 && !slices.ContainsFunc(ownChildren(), func(pid int) bool { return pid != s.watchdog.pid }) {
		unix.Kill(s.watchdog.pid, unix.SIGKILL)
		s.scheduleRetry(now)
		return false
	}
	t, err := readProcTable()
	if err != nil {
		s.log(slog.LevelError, "cannot list the commands' processes", "error", err.Error())
		s.scheduleRetry(now)
		return false
	}
	all := map[int]proc{}
	t.descend(os.Getpid(), all)
	delete(all, s.watchdog.pid)
	for _, p := range all {
		if !p.ended() {
			p.signal(syscall.SIGKILL)
		}
	}
	s.scheduleRetry(now)
	return false
}
