//go:build linux

package guard

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
)

// newSupervisor turns this process into a guard: it reads the init message, locks the data
// directory and reports that it is ready.
func newSupervisor() (*supervisor, error) {
	s, err := openSupervisor(guardControlFD, guardNodeFD)
	if err != nil {
		return nil, err
	}
	init, err := s.awaitInit()
	if err != nil {
		return nil, err
	}
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return nil, fmt.Errorf("become subreaper: %w", err)
	}
	// The guard starts in the node's directory because the program's init functions may need it.
	if s.inherit = init.Inherit; !s.inherit {
		s.startDir, _ = os.Getwd()
		os.Chdir("/")
	}
	s.mark, s.style, s.stderrLog = init.Mark, init.Notes, init.Notes.logger(os.Stderr)
	if init.Dir != "" {
		if err := s.lockDataDir(init); err != nil {
			return nil, err
		}
	}
	s.listen()
	s.control.send(message{Ready: &readyMessage{Mark: s.mark, Start: s.self.start}})
	return s, nil
}

// openSupervisor returns a supervisor with the descriptors that its loop needs.
func openSupervisor(control, node int) (s *supervisor, err error) {
	s = &supervisor{
		control: endpoint{fd: control}, node: node, guardMark: newMark(), watchdog: watchdogHandle{fd: -1},
		runs: map[uint64]*run{}, ending: map[uint64]*run{}, leaders: map[int]*run{},
		unwatched: map[uint64]*run{}, orphans: map[int]orphan{}, descendants: map[procID]descendant{},
	}
	if s.self, err = readProc(os.Getpid()); err != nil {
		return nil, err
	}
	if s.timer, err = newBootTimer(); err != nil {
		return nil, err
	}
	if s.wake, err = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK); err != nil {
		return nil, fmt.Errorf("make eventfd: %w", err)
	}
	if s.exits, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC); err != nil {
		return nil, fmt.Errorf("make epoll descriptor: %w", err)
	}
	if s.null, err = unix.Open("/dev/null", unix.O_RDWR|unix.O_CLOEXEC, 0); err != nil {
		return nil, fmt.Errorf("open /dev/null: %w", err)
	}
	return s, nil
}

// awaitInit reads the first message.
func (s *supervisor) awaitInit() (*initMessage, error) {
	for {
		m, _, ok, err := s.control.next()
		if err != nil {
			return nil, err
		}
		if ok {
			if m.Init == nil || m.Init.Version != protocolVersion {
				return nil, fmt.Errorf("%w: expected an init message of version %d", errFrame, protocolVersion)
			}
			return m.Init, nil
		}
		fds := []unix.PollFd{{Fd: int32(s.control.fd), Events: unix.POLLIN}}
		if _, err := unix.Poll(fds, -1); err != nil && err != unix.EINTR {
			return nil, fmt.Errorf("wait for the node: %w", err)
		}
		if err := s.control.receive(); err != nil && !errors.Is(err, io.EOF) {
			return nil, err
		} else if err != nil && len(s.control.in) == 0 {
			return nil, err
		}
	}
}

// lockDataDir locks the data directory and starts a new runs file in it.
func (s *supervisor) lockDataDir(init *initMessage) error {
	dir := string(init.Dir)
	d, err := openDataDir(dir, true)
	if err != nil {
		return err
	}
	for end := BootTime() + lockTimeout; ; {
		err := d.tryLock()
		if err == nil {
			break
		}
		if !errors.Is(err, ErrFolderInUse) || BootTime() > end {
			return err
		}
		sleep(retryFirst)
	}
	if s.namespace, err = pidNamespace(); err != nil {
		return err
	}
	if err := d.hold(holder{PID: os.Getpid(), Start: s.self.start, Namespace: s.namespace, Owner: init.Owner, OwnerStart: init.OwnerStart}); err != nil {
		return err
	}
	if init.Owner == 1 {
		if s.initLock, err = holdInitLock(dir); err != nil {
			return err
		}
	}
	boot := kernelBoot()
	// Keep the records of commands that KillOrphans could not kill.
	kept, err := readRuns(dir, d.mark, boot)
	if err != nil && !errors.Is(err, errRunsDamaged) && !errors.Is(err, errUnknownBoot) {
		return err
	}
	s.journal, err = openJournal(dir, runsHeader{runsVersion, d.mark, boot}, kept, s.wakeLoop)
	if err != nil {
		return err
	}
	s.dataDir, s.mark = d, d.mark
	return nil
}

// reportFailure sends the node the reason why the guard could not start.
func reportFailure(err error) {
	e := endpoint{fd: guardControlFD}
	e.send(message{Failed: &failedMessage{Reason: err.Error(), InUse: errors.Is(err, ErrFolderInUse)}})
	e.flush()
}

// listen installs the signal handlers. Signals are caught rather than ignored, because
// commands would inherit an ignored signal. None of them stops the guard, which must outlive
// the node.
func (s *supervisor) listen() {
	// Each channel holds one kind of signal, so that a burst of SIGCHLD displaces no other.
	handle := func(flag *atomic.Bool, signals ...os.Signal) {
		c := make(chan os.Signal, 1)
		for _, sig := range signals {
			if !s.inherit || sig != syscall.SIGHUP && sig != syscall.SIGINT || !signal.Ignored(sig) {
				signal.Notify(c, sig)
			}
		}
		go func() {
			for range c {
				flag.Store(true)
				s.wakeLoop()
			}
		}()
	}
	handle(&s.signals.child, syscall.SIGCHLD)
	handle(&s.signals.terminate, syscall.SIGTERM, syscall.SIGINT)
	if !s.ownsSession() {
		// A command asks for the terminal by being suspended, so it must not inherit these as
		// ignored, as they are in a command substitution of an interactive shell.
		handle(new(atomic.Bool), syscall.SIGTTIN, syscall.SIGTTOU)
	}
	handle(new(atomic.Bool), syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGPIPE, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGALRM)
}
