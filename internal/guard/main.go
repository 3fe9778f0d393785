//go:build linux

package guard

import (
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"strconv"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/miwnode/miwnode/internal/base/asynclog"
)

// roleVariable makes Main run this process as a guard or a watchdog.
const roleVariable = "MIW_GUARD_ROLE"

const (
	roleGuard    = "guard"
	roleWatchdog = "watcher" // part of the protocol between processes
)

// Descriptors that a guard and a watchdog inherit.
const (
	guardControlFD = 3 // socket to the node
	guardNodeFD    = 4 // pidfd of the node
	guardFDs       = 5

	watchdogSocketFD = 3 // socket to the guard
	watchdogGuardFD  = 4 // pidfd of the guard
	watchdogLockFD   = 5 // init.lock if the owner is PID 1, else /dev/null
	watchdogFDs      = 6
)

// mainCalled records that this binary can act as a guard.
var mainCalled atomic.Bool

// Available returns nil if this process can start a guard. Otherwise the error matches
// ErrNoMain (Main was not called) or ErrUnsupported (the system does not support guards).
// It starts no process, so only Start detects that the kernel cannot execute the program.
func Available() error {
	if !mainCalled.Load() {
		return ErrNoMain
	}
	fd, err := unix.PidfdOpen(os.Getpid(), 0)
	switch err {
	case nil:
		unix.Close(fd)
	case unix.ENOSYS, unix.EPERM: // an old kernel, or a system call filter
		return fmt.Errorf("%w: pidfd_open: %w", ErrUnsupported, err)
	}
	var subreaper int32
	if _, _, errno := unix.Syscall(unix.SYS_PRCTL, unix.PR_GET_CHILD_SUBREAPER, uintptr(unsafe.Pointer(&subreaper)), 0); errno == unix.EINVAL {
		return fmt.Errorf("%w: there are no subreapers, as under an emulator: prctl: %w", ErrUnsupported, errno)
	}
	if _, err := readProc(os.Getpid()); err != nil {
		return fmt.Errorf("%w: %w", ErrUnsupported, err)
	}
	return nil
}

// Main must be called at the start of main. In an ordinary process it returns at once. In a
// process started by Start or by a guard, it runs that process's role and never returns.
//
// In a process with PID 1, Main also starts a goroutine that reaps orphans. It does not reap
// children of os/exec or os.StartProcess. A child started in another way (syscall.ForkExec, C
// code) must be waited for within a second of its exit. Main handles no signal other than
// SIGCHLD.
func Main() {
	mainCalled.Store(true)
	role := os.Getenv(roleVariable)
	if role == "" {
		startReaper()
		return
	}
	os.Unsetenv(roleVariable)
	// The socket check keeps a leaked variable from turning an ordinary process into a guard.
	switch {
	case role == roleGuard && isSocket(guardControlFD):
		os.Exit(guardMain())
	case role == roleWatchdog && isSocket(watchdogSocketFD):
		os.Exit(watchdogMain())
	}
}

func isSocket(fd int) bool {
	family, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN)
	return err == nil && family == unix.AF_UNIX
}

// guardMain is the main function of a guard process.
func guardMain() int {
	// The kernel kills a command when the thread that forked it exits, so all forks happen on
	// this thread, which lives as long as the guard.
	runtime.LockOSThread()
	debug.SetMemoryLimit(24 << 20)
	for _, fd := range []int{guardControlFD, guardNodeFD} {
		unix.CloseOnExec(fd)
	}
	closeInherited(guardFDs)
	s, err := newSupervisor()
	if err != nil {
		reportFailure(err)
		return 1
	}
	shrinkLater(50)
	s.serve()
	asynclog.Flush(s.stderrLog)
	return 0
}

// guardEnv returns the node's environment with runtime settings that keep the guard small.
// Until shrinkLater sets GOGC, only the memory limit starts a garbage collection.
func guardEnv(env []string) []string {
	return append(stripEnv(env, roleVariable, "GOGC", "GOMEMLIMIT", "GOMAXPROCS", "GODEBUG"),
		roleVariable+"="+roleGuard, "GOGC=off", "GOMEMLIMIT=24MiB", "GOMAXPROCS="+strconv.Itoa(min(2, runtime.NumCPU())))
}

// closeInherited closes descriptors that were inherited by mistake.
func closeInherited(from int) { closeFiles(inheritedFDs(from)) }
