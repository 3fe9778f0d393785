//go:build linux

package guard

import (
	"fmt"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"
)

// initLockName is the file that an owner with PID 1, its guard and its watchdog keep locked
// until they exit. When PID 1 exits, the kernel kills its whole pid namespace, so a free lock
// shows another container that the commands of this one are dead.
const initLockName = "init.lock"

// initLocks holds this process's descriptor for each lock file. They are never closed.
var initLocks = struct {
	sync.Mutex
	fds map[[2]uint64]int // by device and inode
}{fds: map[[2]uint64]int{}}

// holdInitLock takes a shared lock for the life of this process and returns its descriptor, which is close-on-exec.
func holdInitLock(dir string) (int, error) {
	path := filepath.Join(dir, initLockName)
	fd, err := unix.Open(path, unix.O_RDWR|unix.O_CREAT|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return -1, fmt.Errorf("open %s: %w", path, err)
	}
	var st unix.Stat_t
	if err = unix.Fstat(fd, &st); err == nil {
		err = unix.Flock(fd, unix.LOCK_SH|unix.LOCK_NB)
	}
	if err != nil {
		unix.Close(fd)
		return -1, fmt.Errorf("lock %s: %w", path, err)
	}
	initLocks.Lock()
	defer initLocks.Unlock()
	file := [2]uint64{uint64(st.Dev), st.Ino}
	if held, ok := initLocks.fds[file]; ok {
		unix.Close(fd)
		return held, nil
	}
	initLocks.fds[file] = fd
	return fd, nil
}

// holdInitLockAcrossExec is holdInitLock for the owner. Its pid namespace survives an exec, so the lock must too.
func holdInitLockAcrossExec(dir string) error {
	fd, err := holdInitLock(dir)
	if err == nil {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_SETFD, 0)
	}
	return err
}

// initExited reports whether every process that has held the lock has exited.
func initExited(dir string) bool {
	fd, err := unix.Open(filepath.Join(dir, initLockName), unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	// A concurrent fork would keep the lock beyond the close.
	defer unix.Flock(fd, unix.LOCK_UN)
	return unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB) == nil
}
