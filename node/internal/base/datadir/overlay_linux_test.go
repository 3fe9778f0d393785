package datadir

import (
	"testing"

	"golang.org/x/sys/unix"
)

func TestMountType(t *testing.T) {
	const mounts = `612 540 0:61 / / rw,nodev,noatime master:1 - fuse.fuse-overlayfs fuse-overlayfs rw,user_id=0
613 612 0:6 /a\040-\040b /data rw - fuse.sshfs host:/data rw
`
	for minor, want := range map[uint32]string{61: "fuse.fuse-overlayfs", 6: "fuse.sshfs", 1: ""} {
		if got := mountType(mounts, unix.Mkdev(0, minor)); got != want {
			t.Errorf("device 0:%d has the type %q, want %q", minor, got, want)
		}
	}
}
