//go:build linux

package guard

import (
	"bytes"
	"cmp"
	"os"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"
)

// procID identifies a process even after its PID was reused.
type procID struct {
	pid   int
	start uint64
}

func (p proc) id() procID { return procID{p.pid, p.start} }

// descendant is what the guard remembers of a process while its run is ending.
type descendant struct {
	run     *run // nil if unknown
	gotTerm bool // it was sent SIGTERM individually
}

// orphan is a process that the kernel has reparented to the guard.
type orphan struct {
	proc
	run *run // nil if unknown
}

// hasChildrenFiles reports whether the kernel lists the children of each thread.
var hasChildrenFiles = sync.OnceValue(func() bool {
	_, err := os.Stat("/proc/thread-self/children")
	return err == nil
})

// childLister lists the children of processes during one sweep. The cost does not depend on
// the number of other processes, unless the kernel forces it to read them all, once.
type childLister struct{ table *procTable }

// children returns the children of a process, including zombies.
func (l *childLister) children(pid int) (pids []int, err error) {
	if !hasChildrenFiles() {
		if l.table == nil {
			if l.table, err = readProcTable(); err != nil {
				return nil, err
			}
		}
		return l.table.children[pid], nil
	}
	dir := "/proc/" + strconv.Itoa(pid) + "/task/"
	tasks, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, task := range tasks {
		b, err := os.ReadFile(dir + task.Name() + "/children")
		if err != nil && !gone(err) {
			return nil, err
		}
		for f := range bytes.FieldsSeq(b) {
			if pid, err := strconv.Atoi(string(f)); err == nil {
				pids = append(pids, pid)
			}
		}
	}
	return pids, nil
}

// appendBelow appends the live descendants of a process. It may miss some that fork or lose
// their parent meanwhile; those become orphans of the guard before their run can end.
func (l *childLister) appendBelow(all []proc, pid int) []proc {
	children, _ := l.children(pid)
	for _, child := range children {
		if p, err := readProc(child); err == nil && p.ppid == pid {
			if !p.ended() {
				all = append(all, p)
			}
			all = l.appendBelow(all, child)
		}
	}
	return all
}

// orphanSet is the guard's orphans at one moment, by run. The key nil holds those of unknown
// origin.
type orphanSet map[*run][]orphan

// of returns the orphans of a run, including each one of unknown origin that it could have
// started.
func (set orphanSet) of(r *run) []orphan {
	all := set[r]
	for _, o := range set[nil] {
		if o.start >= r.start {
			all = append(all, o)
		}
	}
	return all
}

// collectOrphans lists the guard's orphans and reaps those that have exited. Every live
// descendant of an exited command is an orphan or below one, so a run without orphans has no
// process left. The result includes the reaped ones, because they may have forked after the
// list was read; the next sweep decides.
func (s *supervisor) collectOrphans(l *childLister) (orphanSet, error) {
	children, err := l.children(os.Getpid())
	if err != nil {
		return nil, err
	}
	set := orphanSet{}
	for _, pid := range children {
		if s.leaders[pid] != nil || pid == s.watchdog.pid {
			continue
		}
		if len(s.ending) > 0 {
			o, known := s.orphans[pid]
			if !known {
				if o.proc, err = readProc(pid); err != nil {
					pgid, _ := unix.Getpgid(pid)
					o.proc = proc{pid: pid, pgid: pgid, start: hiddenChild}
				}
				if o.run = s.runOf(o.proc); o.run != nil {
					s.orphans[pid] = o
				}
			}
			set[o.run] = append(set[o.run], o)
		}
		pgid, _ := unix.Getpgid(pid)
		if reaped, _ := s.reap(pid, nil, cmp.Or(s.orphans[pid].run, s.leaders[pgid])); reaped == pid {
			delete(s.orphans, pid)
			s.sweepDue = len(s.ending) > 0
		}
	}
	return set, nil
}

// runOf returns the run of an orphan, or nil. The evidence is whether it was seen as a run's
// descendant before, its process group, and MIW_RUN in its initial environment.
func (s *supervisor) runOf(p proc) *run {
	if r := s.descendants[p.id()].run; r != nil {
		return r
	}
	if r := s.leaders[p.pgid]; r != nil {
		return r
	}
	for id := range runNumbers(runsOf(p.pid), s.guardMark) {
		return s.runs[id]
	}
	return nil
}

// members returns the live processes at and below the orphans, and below the command if
// withCommand is set. It remembers whose they are, for the time when they have no parent.
func (s *supervisor) members(l *childLister, r *run, orphans []orphan, withCommand bool) (all []proc) {
	remember := func(procs []proc, owner *run) {
		for _, p := range procs {
			if _, known := s.descendants[p.id()]; !known {
				s.descendants[p.id()] = descendant{run: owner}
				r.descendants = append(r.descendants, p.id())
			}
		}
		all = append(all, procs...)
	}
	if withCommand {
		remember(l.appendBelow(nil, r.pid), r)
	}
	for _, o := range orphans {
		if o.start == hiddenChild {
			remember([]proc{o.proc}, o.run)
		} else if p, err := readProc(o.pid); err == nil && p.start == o.start && !p.ended() {
			remember(l.appendBelow([]proc{p}, p.pid), o.run)
		}
	}
	return all
}
