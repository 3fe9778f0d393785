//go:build linux

package guard

import (
	"bytes"
	"errors"
	"fmt"
	"iter"
	"math"
	"os"
	"slices"
	"strconv"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// runVariable is the environment variable that identifies a command and its descendants. It is
// a comma-separated list of mark.run, outermost guard first, so that a nested guard does not
// hide its commands from the outer one.
const runVariable = "MIW_RUN"

// proc holds the fields of /proc/PID/stat. PID and start time together identify a process
// within a pid namespace.
type proc struct {
	pid, ppid, pgid, sid int
	start                uint64 // ticks since boot
	cpu                  uint64 // ticks, including those of the children that it has waited for
	state                byte
	dying                bool // the process is exiting and may have lost its environment
}

// clockTick is the unit of proc.start and proc.cpu. USER_HZ is 100 on every Linux platform
// that Go supports.
const clockTick = 10 * time.Millisecond

// hiddenChild is the start time of a child of this process that /proc does not show, as with the
// mount option hidepid.
const hiddenChild = math.MaxUint64

// exitingFlag is the kernel's process flag PF_EXITING.
const exitingFlag = 0x4

var errBadStat = errors.New("unreadable /proc/PID/stat")

// readProc reads one process. If the process is gone, the error matches os.ErrNotExist or
// ESRCH.
func readProc(pid int) (proc, error) {
	var buf [1024]byte
	return readStat(pid, buf[:])
}

func readStat(pid int, buf []byte) (proc, error) {
	fd, err := unix.Open("/proc/"+strconv.Itoa(pid)+"/stat", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return proc{}, err
	}
	n, err := unix.Read(fd, buf)
	unix.Close(fd)
	if err != nil {
		return proc{}, err
	}
	return parseStat(buf[:n])
}

// parseStat parses /proc/PID/stat. The command name may contain any character, so fields are
// counted from the last parenthesis.
func parseStat(b []byte) (proc, error) {
	open, end := bytes.IndexByte(b, '('), bytes.LastIndexByte(b, ')')
	if open < 0 || end < open {
		return proc{}, errBadStat
	}
	pid, err := strconv.Atoi(string(bytes.TrimSpace(b[:open])))
	if err != nil {
		return proc{}, errBadStat
	}
	f := bytes.Fields(b[end+1:])
	if len(f) < 20 || len(f[0]) != 1 {
		return proc{}, errBadStat
	}
	p := proc{pid: pid, state: f[0][0]}
	for i, to := range []*int{&p.ppid, &p.pgid, &p.sid} {
		if *to, err = strconv.Atoi(string(f[1+i])); err != nil {
			return proc{}, errBadStat
		}
	}
	if p.start, err = strconv.ParseUint(string(f[19]), 10, 64); err != nil {
		return proc{}, errBadStat
	}
	for _, field := range f[11:15] { // utime, stime, cutime and cstime
		ticks, _ := strconv.ParseUint(string(field), 10, 64) // a bad value must not hide a process
		p.cpu += ticks
	}
	flags, err := strconv.ParseUint(string(f[6]), 10, 64)
	if err != nil {
		return proc{}, errBadStat
	}
	p.dying = flags&exitingFlag != 0
	return p, nil
}

// procTable is a snapshot of all processes. It is not atomic, so callers scan again until
// nothing is left to do.
type procTable struct {
	procs    map[int]proc
	children map[int][]int
}

func readProcTable() (*procTable, error) {
	dir, err := os.Open("/proc")
	if err != nil {
		return nil, fmt.Errorf("list processes: %w", err)
	}
	defer dir.Close()
	names, err := dir.Readdirnames(-1)
	if err != nil {
		return nil, fmt.Errorf("list processes: %w", err)
	}
	t := &procTable{procs: make(map[int]proc, len(names)), children: make(map[int][]int)}
	var buf [1024]byte
	for _, name := range names {
		if name[0] < '0' || name[0] > '9' {
			continue
		}
		pid, err := strconv.Atoi(name)
		if err != nil {
			continue
		}
		p, err := readStat(pid, buf[:])
		if err != nil {
			continue // exited in the meantime
		}
		t.procs[pid] = p
		t.children[p.ppid] = append(t.children[p.ppid], pid)
	}
	return t, nil
}

// descend adds pid's descendants, not itself, to the set.
func (t *procTable) descend(pid int, set map[int]proc) {
	for _, c := range t.children[pid] {
		if _, seen := set[c]; !seen {
			set[c] = t.procs[c]
			t.descend(c, set)
		}
	}
}

// ended reports whether all threads of the process have exited. A process also shows as a
// zombie when only its first thread has.
func (p proc) ended() bool {
	if p.state != 'Z' && p.state != 'X' {
		return false
	}
	fd, err := unix.PidfdOpen(p.pid, 0)
	if err != nil {
		return true
	}
	defer unix.Close(fd)
	fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	n, err := unix.Poll(fds, 0)
	return err == nil && n == 1
}

// signal sends a signal to this process, and never to another one that reused its PID.
func (p proc) signal(sig syscall.Signal) error {
	if p.start == hiddenChild {
		return unix.Kill(p.pid, sig)
	}
	fd, err := unix.PidfdOpen(p.pid, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	now, err := readProc(p.pid)
	if err != nil {
		return err
	}
	if now.start != p.start {
		return unix.ESRCH
	}
	return unix.PidfdSendSignal(fd, sig, nil, 0)
}

// isRunnable reports whether a thread of the process is running or waiting for a CPU.
func isRunnable(pid int) bool {
	tasks, _ := os.ReadDir("/proc/" + strconv.Itoa(pid) + "/task")
	return slices.ContainsFunc(tasks, func(task os.DirEntry) bool {
		tid, _ := strconv.Atoi(task.Name())
		thread, err := readProc(tid)
		return err == nil && thread.state == 'R'
	})
}

// gone reports whether an error of signal or readProc means that the process no longer exists.
func gone(err error) bool {
	return errors.Is(err, unix.ESRCH) || errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.EINVAL)
}

// runsOf returns the value of MIW_RUN that the process started with, or nil if it has none or
// cannot be read.
func runsOf(pid int) []byte {
	dir := "/proc/" + strconv.Itoa(pid)
	env, err := os.ReadFile(dir + "/environ")
	if err != nil {
		return nil
	}
	if len(env) == 0 {
		// Either the first thread exited before the others, the environment is empty, or this
		// is a kernel thread.
		threads, err := os.ReadDir(dir + "/task")
		if err != nil || len(threads) < 2 {
			return nil
		}
		for _, t := range threads {
			if env, err = os.ReadFile(dir + "/task/" + t.Name() + "/environ"); err == nil && len(env) > 0 {
				break
			}
		}
	}
	for v := range bytes.SplitSeq(env, []byte{0}) {
		if rest, ok := bytes.CutPrefix(v, []byte(runVariable+"=")); ok {
			return rest
		}
	}
	return nil
}

// runNumbers returns the runs of the mark that a value of MIW_RUN names.
func runNumbers(value []byte, mark string) iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		for v := range bytes.SplitSeq(value, []byte{','}) {
			rest, ok := bytes.CutPrefix(v, []byte(mark+"."))
			if run, err := strconv.ParseUint(string(rest), 10, 64); ok && err == nil && !yield(run) {
				return
			}
		}
	}
}

// withRun returns env with the run appended to MIW_RUN and with the role variable removed.
func withRun(env []string, mark string, run uint64) []string {
	value := mark + "." + strconv.FormatUint(run, 10)
	out := make([]string, 0, len(env)+1)
	for _, v := range env {
		switch name, rest, _ := bytes.Cut([]byte(v), []byte{'='}); string(name) {
		case runVariable:
			if len(rest) > 0 {
				value = string(rest) + "," + value
			}
		case roleVariable:
		default:
			out = append(out, v)
		}
	}
	return append(out, runVariable+"="+value)
}

// pidNamespace returns the inode of this process's pid namespace.
func pidNamespace() (uint64, error) {
	var st unix.Stat_t
	if err := unix.Stat("/proc/self/ns/pid", &st); err != nil {
		return 0, fmt.Errorf("find pid namespace: %w", err)
	}
	return st.Ino, nil
}

// childInfo is a change in the state of a child.
type childInfo struct{ code, status int32 }

// childExited is CLD_EXITED, the code of a child that called exit.
const childExited = 1

// signal returns the signal that terminated or stopped the child, or 0.
func (c childInfo) signal() int {
	if c.code == childExited {
		return 0
	}
	return int(c.status)
}

// peekChild calls waitid without blocking. ok is false if there is nothing to report.
func peekChild(idType, id, options int) (c childInfo, ok bool) {
	var info unix.Siginfo
	if err := unix.Waitid(idType, id, &info, options|unix.WNOHANG, nil); err != nil || info.Signo == 0 {
		return c, false
	}
	fields := (*struct { // siginfo_t as it is for SIGCHLD
		_                [3]int32
		_                [0]uintptr
		pid, uid, status int32
	})(unsafe.Pointer(&info))
	return childInfo{info.Code, fields.status}, true
}

// awaitAny waits until one of the processes has exited, for at most d.
func awaitAny(procs []proc, d time.Duration) {
	const limit = 64
	var fds []unix.PollFd
	defer func() {
		for _, f := range fds {
			unix.Close(int(f.Fd))
		}
	}()
	for _, p := range procs[:min(len(procs), limit)] {
		fd, err := unix.PidfdOpen(p.pid, 0)
		if err != nil {
			return // one is gone
		}
		fds = append(fds, unix.PollFd{Fd: int32(fd), Events: unix.POLLIN})
	}
	for end := BootTime() + d; ; {
		left := end - BootTime()
		if left <= 0 {
			return
		}
		if _, err := unix.Poll(fds, int(left.Milliseconds())+1); err != unix.EINTR {
			return
		}
	}
}
