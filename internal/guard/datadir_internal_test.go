//go:build linux

package guard

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"
)

// A child process has a copy of every descriptor between its fork and its exec.
func TestDataDir_CloseWithInheritedDescriptor(t *testing.T) {
	dir := t.TempDir()
	lock := func(want error) *dataDir {
		t.Helper()
		d, err := openDataDir(dir, true)
		if err != nil {
			t.Fatal(err)
		}
		if err := d.tryLock(); !errors.Is(err, want) {
			t.Fatalf("tryLock: %v, want %v", err, want)
		}
		return d
	}
	held := lock(nil)
	inherited, err := unix.FcntlInt(held.f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(inherited)
	for range 2 { // closing after a refusal leaves the holder's lock in place
		lock(ErrFolderInUse).close()
	}
	held.close()
	lock(nil).close()
}
