//go:build linux

package guard

import (
	"errors"
	"os"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

// pendingRun is a command that was requested and has not been forked yet.
type pendingRun struct {
	*spawnMessage
	files     []int
	recorded  bool // its record is on disk, or there is no runs file
	announced bool // it was sent to the watchdog, or there is none
}

// queueSpawn announces a command to the runs file and the watchdog, so that both can find it
// from the moment it exists.
func (s *supervisor) queueSpawn(m *spawnMessage, files []int) {
	p := &pendingRun{spawnMessage: m, files: files, recorded: s.journal == nil}
	s.pending = append(s.pending, p)
	if !s.mayStart() {
		s.refuse(p, refusedNotFed, 0, ErrNotFed)
		return
	}
	if s.journal != nil {
		s.journal.add(s.sessionRecord(m))
	}
	s.sendToWatchdog(s.pendingPacket(p))
}

// mayStart reports whether a lease allows a command to start now.
func (s *supervisor) mayStart() bool {
	return s.stage == stageServing && s.feed != nil && BootTime() < s.feed.StopAt
}

// sessionRecord returns the record of a command that has no process group yet.
func (s *supervisor) sessionRecord(m *spawnMessage) record {
	return record{Run: m.Run, Namespace: s.namespace, Init: s.initLock > 0, SID: s.self.sid, Start: s.self.start, Key: m.Key, Token: m.Token}
}

// findPending returns the pending command with the given run number, or nil.
func (s *supervisor) findPending(run uint64) *pendingRun {
	if i := slices.IndexFunc(s.pending, func(p *pendingRun) bool { return p.Run == run }); i >= 0 {
		return s.pending[i]
	}
	return nil
}

// takeRecords handles the results of writes to the runs file.
func (s *supervisor) takeRecords() {
	if s.journal == nil {
		return
	}
	for _, done := range s.journal.take() {
		switch p := s.findPending(done.run); {
		case p == nil:
		case done.err != nil:
			s.refuse(p, refusedRecord, 0, done.err)
		default:
			p.recorded = true
		}
	}
}

// refuse notifies the node that a pending command will not start.
func (s *supervisor) refuse(p *pendingRun, why string, code int, err error) {
	s.control.send(message{Refused: &refusedMessage{Run: p.Run, Why: why, Code: code, Reason: err.Error()}})
	s.removePending(p)
	s.recordEnd(p.Run)
}

// refusePending refuses all pending commands, because their lease has ended.
func (s *supervisor) refusePending() {
	for len(s.pending) > 0 {
		s.refuse(s.pending[0], refusedNotFed, 0, ErrNotFed)
	}
}

func (s *supervisor) removePending(p *pendingRun) {
	closeFiles(p.files)
	s.pending = slices.DeleteFunc(s.pending, func(q *pendingRun) bool { return q == p })
}

// canFork reports whether the runs file and the watchdog know the first pending command.
func (s *supervisor) canFork() bool {
	return len(s.pending) > 0 && s.pending[0].recorded && s.pending[0].announced
}

// flushRecords passes the queued records to the runs file and the watchdog. While there are
// commands to fork it lets them accumulate, so that many share one sync and one wakeup.
func (s *supervisor) flushRecords() {
	if s.canFork() {
		return
	}
	if s.journal != nil {
		s.journal.flush()
	}
	if s.flushWatchdog(); len(s.watchdog.out) == 0 {
		for _, p := range s.pending {
			p.announced = true
		}
	}
}

// forkNext starts at most one command, so that the loop reads feeds and checks deadlines
// between any two forks.
func (s *supervisor) forkNext() {
	if !s.mayStart() {
		s.refusePending()
	}
	if !s.canFork() {
		return
	}
	p, start := s.pending[0], uint64(BootTime()/clockTick)
	pid, pidfd, err := s.fork(p)
	if errno, ok := errors.AsType[syscall.Errno](err); ok && !isShortage(errno) {
		s.refuse(p, refusedCommand, CodeNotExecutable, err)
		return
	} else if err != nil {
		s.refuse(p, refusedSystem, 0, err)
		return
	}
	s.removePending(p)
	r := &run{
		id: p.Run, key: p.Key, budget: p.Budget, linger: p.Linger, lingerAfterTerm: p.LingerAfterTerm,
		pid: pid, pidfd: pidfd, start: start,
	}
	s.runs[r.id], s.leaders[pid] = r, r
	if info, err := readProc(pid); err == nil { // hidepid can hide a setuid command
		r.start = info.start
	}
	s.watchExit(r)
	s.sendToWatchdog(s.runPacket(r))
	if s.journal != nil {
		rec := s.sessionRecord(p.spawnMessage)
		rec.PGID, rec.Start = pid, r.start
		s.journal.add(rec)
	}
	s.control.send(message{Started: &startedMessage{Run: r.id, PID: pid, Start: r.start, SID: s.self.sid}})
}

// watchExit adds a command's pidfd to the epoll set. If descriptors are short, it closes the pidfd
// instead, because a guard that cannot receive those of the next commands loses its control socket.
func (s *supervisor) watchExit(r *run) {
	const reserve = 3*maxStarting + 32
	var limit unix.Rlimit
	// Edge-triggered, because a tracer can keep an exited command from its parent for any time.
	event := unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLET, Fd: int32(r.pid)}
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) != nil || uint64(len(s.runs)+reserve) > limit.Cur ||
		unix.EpollCtl(s.exits, unix.EPOLL_CTL_ADD, r.pidfd, &event) != nil {
		unix.Close(r.pidfd)
		s.unwatched[r.id] = r
	}
}

// isShortage reports whether a start failed for lack of resources, whatever the command.
func isShortage(errno syscall.Errno) bool {
	return errno == unix.EAGAIN || errno == unix.ENOMEM || errno == unix.EMFILE || errno == unix.ENFILE
}

// fork starts a command as the leader of a new process group. The kernel kills the command if
// the calling thread, and thus the guard, dies.
func (s *supervisor) fork(p *pendingRun) (pid, pidfd int, err error) {
	const closed = ^uintptr(0)
	files := []uintptr{uintptr(s.null), uintptr(s.null), uintptr(s.null)}
	for i, target := range p.Files {
		for len(files) <= target {
			files = append(files, closed)
		}
		files[target] = uintptr(p.files[i])
	}
	attr := &syscall.ProcAttr{
		Dir:   string(p.Dir),
		Env:   withRun(withRun(convert[string](p.Env), s.mark, p.Run), s.guardMark, p.Run),
		Files: files,
		Sys:   &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL, PidFD: &pidfd},
	}
	if p.Foreground {
		if tty := openTerminal(); tty >= 0 {
			defer unix.Close(tty)
			attr.Sys.Foreground, attr.Sys.Ctty = true, tty
		}
	}
	path, argv := string(p.Path), convert[string](p.Argv)
	pid, err = syscall.ForkExec(path, argv, attr)
	if err == unix.ENOEXEC && s.inherit { // as execvp does for a script without #!
		pid, err = syscall.ForkExec("/bin/sh", append([]string{"/bin/sh", path}, argv[1:]...), attr)
	}
	return pid, pidfd, err
}

// ownsSession reports whether all processes of the guard's Unix session are its descendants.
func (s *supervisor) ownsSession() bool { return s.self.sid == os.Getpid() }
