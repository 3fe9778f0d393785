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

// sweep looks after the runs that are ending: what the command left behind is told to go, then made to; a run of which
// nothing is left is reported. It also reaps orphans.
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
		s.log(slog.LevelError, "can't see the commands' processes", "error", err.Error())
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
			// The command ended by itself and left others.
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

// again asks for another look soon, later each time.
func (s *supervisor) scheduleRetry(now time.Duration) {
	s.retryWait = min(max(s.retryWait*2, retryFirst), retryLast)
	s.retryAt = now + s.retryWait
}

// attribute finds out to which runs the orphans belong, which the kernel has handed to the guard. Their parent is gone, so
// what remains is their group, the run in their first environment, and that they were seen among a run's descendants before.
// What tells nothing is taken for everybody's that it could be of.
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

// remember keeps which processes were seen to be the run's.
func (r *run) remember(set map[int]proc) {
	for pid, p := range set {
		if pid != r.pid {
			r.descendants[pid] = p.start
		}
	}
}

// known tells whether a process was seen to be some run's.
func (s *supervisor) known(pid int) bool {
	for _, r := range s.runs {
		if _, ok := r.descendants[pid]; ok {
			return true
		}
	}
	return false
}

// members returns what of the run lives, but for the command itself.
func (t *procTable) members(r *run) (all []proc) {
	for pid, start := range r.descendants {
		if p, ok := t.procs[pid]; ok && p.start == start && !p.ended() {
			all = append(all, p)
		}
	}
	return all
}

// tell sends a signal to the members that are outside the group; the group has been sent it as a whole.
func (r *run) signalOutsideGroup(members []proc, sig syscall.Signal) {
	for _, p := range members {
		if p.pgid != r.pid {
			p.signal(sig)
		}
	}
}

// signal sends a signal to the group. One that is being stopped has had its TERM.
func (r *run) signal(sig syscall.Signal) {
	if sig == unix.SIGTERM {
		if r.stopping {
			return
		}
		r.termSentAt = BootTime()
	}
	unix.Kill(-r.pid, sig)
}

// terminate asks all of a run to end. What is stopped is continued, or it could not.
func (s *supervisor) terminate(r *run) {
	if r.termSentAt == 0 { // many programs take a second TERM for an order to quit at once
		unix.Kill(-r.pid, unix.SIGTERM)
	}
	unix.Kill(-r.pid, unix.SIGCONT)
	t, err := readProcTable()
	if err != nil {
		return // the group has got it; KILL will look again
	}
	s.attribute(t)
	members := t.members(r)
	r.signalOutsideGroup(members, syscall.SIGTERM)
	r.signalOutsideGroup(members, syscall.SIGCONT)
	for _, p := range members { // left behind in the group, and too young to have had its TERM
		if r.termSentAt != 0 && r.exited && p.pgid == r.pid && p.start >= uint64(r.termSentAt/clockTick) {
			p.signal(syscall.SIGTERM)
		}
	}
}

// reapOrphans clears zombies that the kernel has handed to the guard, other than the commands themselves, and watchers of before.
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

// ownChildren lists the direct children of this process, zombies too.
func ownChildren() (pids []int) {
	tasks, err := os.ReadDir("/proc/self/task")
	if err != nil {
		return nil
	}
	for _, task := range tasks {
		b, err := os.ReadFile("/proc/self/task/" + task.Name() + "/children")
		if errors.Is(err, os.ErrNotExist) {
			// A kernel without these files, or a thread that ended.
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

// nobodyLeft kills whatever is still below the guard, and tells whether there was nothing: the kernel knows no child of it, so
// no descendant lives either, since orphans become its children. The watcher is the last to go: it is killed when no other child is
// seen, which may err, and what counts is still that the kernel then knows none.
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
		s.log(slog.LevelError, "can't see the commands' processes", "error", err.Error())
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
