//go:build linux

package guard

import (
	"fmt"
	"os"
	"os/signal"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// reapInterval is the time between scans for zombies, and thus the minimum time that the
// program has to wait for a child itself.
const reapInterval = time.Second

// startReaper makes PID 1 reap the orphans that the kernel reparents to it. In any other
// process it does nothing.
var startReaper = sync.OnceFunc(func() {
	// The link also shows whether /proc belongs to this pid namespace.
	if self, _ := os.Readlink("/proc/self"); os.Getpid() != 1 || self != "1" || !execUsesPidfd() {
		return
	}
	exited := make(chan os.Signal, 1)
	signal.Notify(exited, unix.SIGCHLD)
	go func() {
		var zombies map[int]proc
		for {
			if zombies = reapOrphans(zombies); len(zombies) == 0 {
				<-exited
			}
			sleep(reapInterval)
		}
	}()
})

// execUsesPidfd reports whether package os holds a pidfd for each child until it has been waited for or released.
func execUsesPidfd() bool {
	p, err := os.FindProcess(os.Getpid())
	if err != nil {
		return false
	}
	defer p.Release()
	return p.WithHandle(func(uintptr) {}) == nil
}

// reapOrphans collects the children that were zombies in the previous scan and for which this process holds no pidfd. It returns
// the zombies that remain. Waiting for any child instead would take exit statuses away from os/exec.
func reapOrphans(previous map[int]proc) map[int]proc {
	t, err := readProcTable()
	if err != nil {
		return previous
	}
	zombies := map[int]proc{}
	for _, pid := range t.children[os.Getpid()] {
		if p := t.procs[pid]; p.state == 'Z' {
			zombies[pid] = p
		}
	}
	if len(zombies) == 0 {
		return nil
	}
	held, err := heldPidfds()
	if err != nil {
		return zombies
	}
	for pid, p := range zombies {
		if before, seen := previous[pid]; seen && before.start == p.start && !held[pid] {
			unix.Wait4(pid, nil, unix.WNOHANG, nil)
			delete(zombies, pid)
		}
	}
	return zombies
}

// heldPidfds returns the processes for which this process has an open pidfd.
func heldPidfds() (map[int]bool, error) {
	fds, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return nil, err
	}
	held := map[int]bool{}
	for _, fd := range fds {
		if target, _ := os.Readlink("/proc/self/fd/" + fd.Name()); !strings.Contains(target, "pidfd") {
			continue
		}
		info, err := os.ReadFile("/proc/self/fdinfo/" + fd.Name())
		if err != nil && !gone(err) {
			return nil, err
		}
		_, value, _ := strings.Cut(string(info), "\nPid:")
		var pid int
		if _, err := fmt.Sscan(value, &pid); err == nil {
			held[pid] = true
		}
	}
	return held, nil
}
