//go:build linux

package guard

import (
	"os"
	"os/signal"
	"runtime"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// backgroundRetry delays the resumption of a command that needs the terminal while this
// process is in the background and cannot be suspended.
const backgroundRetry = 200 * time.Millisecond

// openTerminal returns a descriptor of the controlling terminal, or -1 if there is none.
func openTerminal() int {
	fd, err := unix.Open("/dev/tty", unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1
	}
	return fd
}

// foregroundOf returns the foreground process group of the controlling terminal, or -1 if fd
// is not that terminal.
func foregroundOf(fd int) int {
	pgid, err := unix.IoctlGetUint32(fd, unix.TIOCGPGRP)
	if err != nil {
		return -1
	}
	return int(pgid)
}

// jobControl makes a command, which has its own process group, and the owner act as one job on
// the owner's terminal. Only one group can be in the foreground, so the terminal goes to
// whichever of the two last needed it, and each is suspended when the other is.
type jobControl struct {
	tty     int
	own     int  // the owner's process group
	lent    bool // the terminal was given to the command and not taken back
	signals chan os.Signal
	actions map[unix.Signal]*signalAction // of the stop signals, before they were caught
}

// newJobControl returns nil if this process has no terminal.
func newJobControl() *jobControl {
	tty := openTerminal()
	if tty < 0 {
		return nil
	}
	j := &jobControl{tty: tty, own: unix.Getpgrp(), signals: make(chan os.Signal, 8)}
	j.actions = map[unix.Signal]*signalAction{unix.SIGTSTP: {}, unix.SIGTTIN: {}, unix.SIGTTOU: {}}
	for sig, action := range j.actions {
		sigaction(sig, nil, action)
		if action[0] != actionIgnore {
			signal.Notify(j.signals, sig)
		}
	}
	signal.Notify(j.signals, unix.SIGWINCH)
	return j
}

// close takes the terminal back from a process group that no longer exists, such as a job of a
// shell that was killed, and restores the actions of the stop signals.
func (j *jobControl) close() {
	if pgid := foregroundOf(j.tty); j.lent && pgid > 0 && unix.Kill(-pgid, 0) == unix.ESRCH {
		j.setForeground(j.own)
	}
	signal.Stop(j.signals)
	for sig, action := range j.actions {
		signal.Ignore(sig) // makes the next Notify install its handler again
		sigaction(sig, action, nil)
	}
	unix.Close(j.tty)
}

// alone reports whether the owner leads its process group and has the terminal as stdin and
// stdout. It is then not part of a script or pipeline, so the command may start in the foreground.
func (j *jobControl) alone() bool {
	return j.own == os.Getpid() && foregroundOf(0) >= 0 && foregroundOf(1) >= 0
}

// serve runs until the command and its descendants have exited.
func (j *jobControl) serve(p *Process, command int) {
	exited := false
	suspending := false // a stop signal was forwarded to the command
	for {
		select {
		case <-p.done:
			j.commandExited(p, command, p.status.Signal)
			return
		case s := <-j.signals:
			switch sig := s.(unix.Signal); {
			case sig == unix.SIGWINCH:
				p.Signal(sig)
			case exited: // the wait for descendants is short, and is not suspended
			case sig != unix.SIGTSTP && foregroundOf(j.tty) == command:
				// Another process of the job, such as a pager, needs the terminal.
				j.setForeground(j.own)
				unix.Kill(0, unix.SIGCONT)
			case sig == unix.SIGTSTP || foregroundOf(j.tty) != j.own:
				suspending = true
				p.Signal(unix.SIGTSTP)
			}
		case m := <-p.paused:
			if m.Exited {
				j.commandExited(p, command, unix.Signal(m.Signal))
				exited = true
			} else if j.commandSuspended(command, unix.Signal(m.Signal), suspending) {
				p.Signal(unix.SIGCONT)
			}
			suspending = false
		}
	}
}

// commandExited takes the terminal back. If a key may have ended the command, the rest of the job,
// such as a calling script, gets the signal that it missed.
func (j *jobControl) commandExited(p *Process, command int, sig unix.Signal) {
	if foregroundOf(j.tty) != command {
		return
	}
	j.setForeground(j.own)
	if (sig == unix.SIGINT || sig == unix.SIGQUIT) && p.signalled.Load()&(1<<sig) == 0 {
		signalOthers(sig)
	}
}

// commandSuspended gives the command the terminal if it asked for it, or else suspends the
// owner's job with it. It reports whether the command should continue.
func (j *jobControl) commandSuspended(command int, sig unix.Signal, forwarded bool) (resume bool) {
	foreground := foregroundOf(j.tty)
	needsTerminal := sig == unix.SIGTTIN || sig == unix.SIGTTOU
	switch {
	case needsTerminal && (foreground == j.own || foreground == command):
	case needsTerminal:
		signalOthers(sig)
		suspend(sig)
	case sig == unix.SIGTSTP && foreground == command:
		j.setForeground(j.own)
		signalOthers(sig)
		suspend(sig)
	case forwarded:
		suspend(unix.SIGTSTP)
	default:
		return false // whoever stopped the command continues it
	}
	switch now := foregroundOf(j.tty); {
	case now == j.own && (needsTerminal || foreground == command || j.alone()):
		j.setForeground(command)
	case now != command && needsTerminal:
		sleep(backgroundRetry)
	}
	return true
}

// setForeground gives the terminal to a process group. A background process may do that only
// with SIGTTOU blocked or ignored.
func (j *jobControl) setForeground(pgid int) {
	j.lent = pgid != j.own
	withAction(unix.SIGTTOU, actionIgnore, func() { unix.IoctlSetPointerInt(j.tty, unix.TIOCSPGRP, pgid) })
}

// signalOthers signals the other processes of this process's group.
func signalOthers(sig unix.Signal) {
	withAction(sig, actionIgnore, func() { unix.Kill(0, sig) })
}

// suspend stops this process until it is continued. If no shell could continue it, the kernel
// discards the signal.
func suspend(sig unix.Signal) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	withAction(sig, actionDefault, func() { unix.Tgkill(os.Getpid(), unix.Gettid(), sig) })
}

// signalAction has room for the kernel's struct sigaction, which begins with the handler.
type signalAction [8]uintptr

// SIG_DFL and SIG_IGN.
const actionDefault, actionIgnore = 0, 1

// withAction calls f with the action of a signal replaced. Package os/signal cannot restore
// the default action of a signal that it has caught.
func withAction(sig unix.Signal, action uintptr, f func()) {
	var old signalAction
	if sigaction(sig, &signalAction{action}, &old) == 0 {
		defer sigaction(sig, &old, nil)
	}
	f()
}

func sigaction(sig unix.Signal, action, old *signalAction) unix.Errno {
	const maskSize = 8 // on MIPS it is 16, and the call fails
	_, _, errno := unix.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(sig), uintptr(unsafe.Pointer(action)), uintptr(unsafe.Pointer(old)), maskSize, 0, 0)
	return errno
}
