package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

const otherUser = 54321

// userDir returns a directory that belongs to otherUser, and that anyone may write.
func userDir(t *testing.T) string {
	dir := t.TempDir()
	if os.Geteuid() != 0 || !mayGiveAway() || os.Chmod(dir, 0o777) != nil || os.Chown(dir, otherUser, otherUser) != nil {
		t.Skip("needs root")
	}
	return dir
}

func create(t *testing.T, dir string, names ...string) {
	t.Helper()
	for _, name := range names {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, nil, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
}

func checkOwner(t *testing.T, uid uint32, dir string, names ...string) {
	t.Helper()
	for _, name := range names {
		var st unix.Stat_t
		if err := unix.Lstat(filepath.Join(dir, name), &st); err != nil || st.Uid != uid {
			t.Errorf("%s belongs to %d, want %d (%v)", name, st.Uid, uid, err)
		}
	}
}

func TestKeepOwner_WhileRunning(t *testing.T) {
	dir, outside := userDir(t), t.TempDir()
	create(t, outside, "file", "linked")
	synctest.Test(t, func(t *testing.T) {
		d, err := Open(dir)
		if err != nil {
			t.Fatal(err)
		}
		defer d.Release()
		if err := d.Write(PeersFile, "peers"); err != nil {
			t.Fatal(err)
		}
		checkOwner(t, otherUser, dir, LockFile, PeersFile)

		create(t, dir, RaftFile)
		go d.Watch(t.Context())
		synctest.Wait()
		checkOwner(t, otherUser, dir, RaftFile)

		create(t, dir, "snapshots/1/state.bin", "run/work-1/output", "secret", "config.json")
		err = errors.Join(os.Symlink(outside, d.Path("artifacts")), os.Symlink("../secret", d.Path("snapshots/link")),
			os.Link(filepath.Join(outside, "linked"), d.Path("runs")))
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(CheckInterval)
		synctest.Wait()
		checkOwner(t, otherUser, dir, "snapshots", "snapshots/1", "snapshots/1/state.bin", "run/work-1")
		checkOwner(t, 0, dir, "secret", "config.json", "run/work-1/output")
		checkOwner(t, 0, outside, ".", "file", "linked")
	})
}

// A volume often belongs to root, and only its files to the service's user.
func TestKeepOwner_OfLockFile(t *testing.T) {
	dir := userDir(t)
	create(t, dir, LockFile, RaftFile)
	if err := errors.Join(os.Chown(dir, 0, 0), os.Chown(filepath.Join(dir, LockFile), otherUser, otherUser)); err != nil {
		t.Fatal(err)
	}
	d, err := Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	d.Release()
	checkOwner(t, otherUser, dir, RaftFile)
	checkOwner(t, 0, dir, ".")
}

func TestKeepOwner_WithoutCapability(t *testing.T) {
	for name, capability := range map[string]int{"chown": unix.CAP_CHOWN, "dac_override": unix.CAP_DAC_OVERRIDE, "fowner": unix.CAP_FOWNER} {
		t.Run(name, func(t *testing.T) {
			dir := userDir(t)
			runtime.LockOSThread() // never unlocked, so that the thread ends with the test
			header, sets := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, [2]unix.CapUserData{}
			err := unix.Capget(&header, &sets[0])
			sets[0].Effective &^= 1 << capability
			if err := errors.Join(err, unix.Capset(&header, &sets[0])); err != nil {
				t.Fatal(err)
			}
			for range 2 {
				d, err := Open(dir)
				if err != nil {
					t.Fatal(err)
				}
				if err := d.Write(PeersFile, "peers"); err != nil {
					t.Error(err)
				}
				d.Release()
			}
			checkOwner(t, 0, dir, LockFile, PeersFile)
		})
	}
}
