//go:build linux

package guard

import (
	"fmt"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// censusAge is how long calls of CPUTime share one list of the guard's orphans.
const censusAge = time.Second

// census is the node's list of the guard's orphans.
type census struct {
	mu      sync.Mutex
	at      time.Duration
	lister  childLister
	orphans map[uint64][]proc // by run
}

// CPUTime returns the CPU time that the command and its descendants have used, including those that
// have exited. It reads only their entries in /proc, and does not involve the guard. Once Done is
// closed, the result is final.
//
// The result can be lower than an earlier one. It may miss a process that exits or loses its parent
// during the call or in the second before. It loses the time of an exited process whose parent
// ignores SIGCHLD, and of an exited orphan that had left the command's process group.
func (p *Process) CPUTime() (time.Duration, error) {
	// Each sum is read before the processes that may still be added to it, so none counts twice.
	done := syncutil.IsClosed(p.done)
	total := time.Duration(p.reapedCPU.Load())
	if done {
		return total, nil
	}
	c := &p.guard.census
	c.mu.Lock()
	defer c.mu.Unlock()
	if BootTime()-c.at > censusAge {
		c.take(p.guard)
	}
	command, err := readProc(p.pid)
	if err == nil && command.start != p.start {
		err = unix.ESRCH
	}
	if err != nil {
		return 0, fmt.Errorf("read /proc/%d/stat: %w", p.pid, err)
	}
	ticks := c.lister.cpuAtAndBelow(command)
	for _, o := range c.orphans[p.run] {
		if now, err := readProc(o.pid); err == nil && now.start == o.start {
			ticks += c.lister.cpuAtAndBelow(now)
		}
	}
	return total + time.Duration(ticks)*clockTick, nil
}

// take lists the orphans, and attributes them by process group or MIW_RUN.
func (c *census) take(g *Guard) {
	c.lister, c.orphans = childLister{}, map[uint64][]proc{}
	defer func() { c.at = BootTime() }()
	g.mu.Lock()
	l, runs := g.link, make(map[int]uint64, len(g.procs))
	for _, p := range g.procs {
		runs[p.pid] = p.run
	}
	g.mu.Unlock()
	if l == nil {
		return
	}
	children, _ := c.lister.children(l.pid) // fails if the guard has died
	for _, pid := range children {
		if _, isCommand := runs[pid]; isCommand {
			continue
		}
		o, err := readProc(pid)
		if err != nil {
			continue
		}
		if run, known := runs[o.pgid]; known {
			c.orphans[run] = append(c.orphans[run], o)
			continue
		}
		for run := range runNumbers(runsOf(pid), l.mark) {
			c.orphans[run] = append(c.orphans[run], o)
		}
	}
}

// cpuAtAndBelow returns the ticks of a process and its descendants, including zombies.
func (l *childLister) cpuAtAndBelow(p proc) uint64 {
	ticks := p.cpu
	children, _ := l.children(p.pid)
	for _, pid := range children {
		if child, err := readProc(pid); err == nil && child.ppid == p.pid {
			ticks += l.cpuAtAndBelow(child)
		}
	}
	return ticks
}

// reap collects a child of the guard if it has exited, and reports its CPU time as part of r, unless
// r is nil.
func (s *supervisor) reap(pid int, ws *unix.WaitStatus, r *run) (int, error) {
	var usage unix.Rusage
	reaped, err := unix.Wait4(pid, ws, unix.WNOHANG, &usage)
	if reaped == pid && r != nil {
		s.control.send(message{Reaped: &reapedMessage{Run: r.id, CPU: time.Duration(usage.Utime.Nano() + usage.Stime.Nano())}})
	}
	return reaped, err
}
