package datadir

import (
	"testing"

	"golang.org/x/sys/unix"
)

func TestLockHolder(t *testing.T) {
	const locks = `1: POSIX  ADVISORY  WRITE 30 07:01:12 0 EOF
2: FLOCK  ADVISORY  WRITE 40 07:02:12 0 EOF
2: -> FLOCK  ADVISORY  WRITE 41 07:02:12 0 EOF
3: FLOCK  ADVISORY  WRITE 50 fe:10:12 0 EOF
`
	for _, c := range []struct {
		name string
		id   LockFileID
		want int
	}{
		{"same process", LockFileID{Device: unix.Mkdev(0, 33), Inode: 12, PID: 50}, 50},
		{"PID reused for another file", LockFileID{Device: unix.Mkdev(0xfe, 16), Inode: 13, PID: 50}, 0},
		{"device number reused by another node's volume", LockFileID{Device: unix.Mkdev(0xfe, 16), Inode: 12, PID: 49}, 0},
		{"own lock", LockFileID{Device: unix.Mkdev(7, 1), Inode: 12, PID: 40}, 0},
		{"no PID recorded", LockFileID{Device: unix.Mkdev(0xfe, 16), Inode: 12}, 50},
		{"no PID recorded, not locked", LockFileID{Device: unix.Mkdev(7, 1), Inode: 12}, 0},
	} {
		if got := lockHolder(locks, c.id, 40); got != c.want {
			t.Errorf("%s: holder %d, want %d", c.name, got, c.want)
		}
	}
}

// A child process has a copy of every descriptor between its fork and its exec.
func TestRelease_WithInheritedDescriptor(t *testing.T) {
	dir := t.TempDir()
	for _, lock := range []func(string) (*Dir, error){Open, Lock, Open} {
		d, err := lock(dir)
		if err != nil {
			t.Fatal(err)
		}
		inherited, err := unix.FcntlInt(d.lock.Fd(), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer unix.Close(inherited)
		d.Release()
	}
}
