package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
)

// A block-level clone is refused while the original is mounted, even if the
// original's node cannot respond. The same volume on another device starts.
func TestProcess_ReattachedVolume(t *testing.T) {
	c := newCLI(t)
	system := func(args ...string) string {
		t.Helper()
		out, err := exec.Command(args[0], args[1:]...).CombinedOutput()
		if err != nil {
			t.Skipf("needs root, loop devices and ext4: %s: %v %s", args[0], err, out)
		}
		return strings.TrimSpace(string(out))
	}
	mount := func(image, dir string) (device string, unmount func()) {
		t.Helper()
		device = system("losetup", "--find", "--show", c.path(image))
		t.Cleanup(func() { _ = exec.Command("losetup", "--detach", device).Run() })
		system("mkdir", "-p", c.path(dir))
		system("mount", device, c.path(dir))
		unmount = sync.OnceFunc(func() {
			if err := syscall.Unmount(c.path(dir), syscall.MNT_DETACH); err != nil {
				t.Error(err)
			}
		})
		t.Cleanup(unmount)
		return device, unmount
	}
	if _, err := os.Stat("/sys/block/loop0/diskseq"); err != nil {
		t.Skip("needs loop devices and Linux 5.15")
	}
	system("mkfs.ext4", "-q", "-I", "256", c.path("volume.img"), "512M")
	device, unmount := mount("volume.img", "a")
	original := c.startNode("a/data", "--id", "n1", "--bind", "127.0.0.1:0")
	original.signal(syscall.SIGSTOP)
	system("sync", "-f", c.path("a"))
	system("cp", "--sparse=always", c.path("volume.img"), c.path("clone.img"))
	mount("clone.img", "b")
	c.run("start", "--data-dir", "b/data", "--bind", "127.0.0.1:0", "--api", "off").ends(1).complains("the original is still mounted from loop", "--moved")

	original.signal(syscall.SIGCONT)
	original.signal(syscall.SIGTERM)
	original.ends(0)
	unmount()
	// The unmount is lazy, and a mount namespace that another test creates has a copy of the mount.
	eventually(t, "the kernel releases the file system", func() bool {
		_, err := os.Stat("/sys/fs/ext4/" + filepath.Base(device))
		return os.IsNotExist(err)
	})
	mount("volume.img", "a") // the first device is still attached, so this is another
	c.startNode("a/data", "--id", "n1", "--bind", "127.0.0.1:0").says("reattached volume")
}
