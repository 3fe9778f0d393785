package datadir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// birthTime returns the creation time of f, or zero if the file system does not record it.
func birthTime(f *os.File) time.Time {
	var st unix.Statx_t
	err := unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_BTIME, &st)
	if err != nil || st.Mask&unix.STATX_BTIME == 0 {
		return time.Time{}
	}
	return time.Unix(st.Btime.Sec, int64(st.Btime.Nsec)).UTC()
}

func sysfsPath(device uint64) string {
	return fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(device), unix.Minor(device))
}

// diskSequence returns the sequence number of a block device (Linux 5.15), or 0.
func diskSequence(device uint64) uint64 {
	for _, file := range []string{"/diskseq", "/../diskseq"} { // a disk, a partition
		if b, err := os.ReadFile(sysfsPath(device) + file); err == nil {
			n, _ := strconv.ParseUint(strings.TrimSpace(string(b)), 10, 64)
			return n
		}
	}
	return 0
}

// originalInUse returns evidence that the lock file of an earlier start under
// this kernel is still in use on its former device, or "" if there is none.
func originalInUse(before LockFileID) string {
	// sysfs lists mounted ext4, XFS and F2FS devices, also those of other containers.
	if before.Disk != 0 && diskSequence(before.Device) == before.Disk {
		target, _ := os.Readlink(sysfsPath(before.Device))
		name := filepath.Base(target)
		if mounts, _ := filepath.Glob("/sys/fs/*/" + name); target != "" && len(mounts) > 0 {
			return fmt.Sprintf("the original is still mounted from %s", name)
		}
	}
	locks, _ := os.ReadFile("/proc/locks")
	if pid := lockHolder(string(locks), before, os.Getpid()); pid != 0 {
		return fmt.Sprintf("process %d still holds the original's lock", pid)
	}
	return ""
}

// lockHolder returns the process other than self that holds the lock m, or 0. locks is the
// text of /proc/locks, which covers only this PID namespace. It matches by PID if that is
// known, because device numbers are reused, and btrfs lists a different one than stat returns.
func lockHolder(locks string, m LockFileID, self int) int {
	for line := range strings.Lines(locks) {
		var n, pid int
		var major, minor uint32
		var inode uint64
		_, err := fmt.Sscanf(line, "%d: FLOCK ADVISORY WRITE %d %x:%x:%d", &n, &pid, &major, &minor, &inode)
		if err == nil && pid != self && inode == m.Inode && (pid == m.PID || m.PID == 0 && unix.Mkdev(major, minor) == m.Device) {
			return pid
		}
	}
	return 0
}

// mayGiveAway reports whether the process can give a file to another user and go on using it. Root
// in a container may lack some of the capabilities for that.
func mayGiveAway() bool {
	const needed = 1<<unix.CAP_CHOWN | 1<<unix.CAP_DAC_OVERRIDE | 1<<unix.CAP_FOWNER
	var sets [2]unix.CapUserData
	err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0])
	return err == nil && sets[0].Effective&needed == needed
}

// OnOverlay reports whether dir is, or would be created, on overlayfs or fuse-overlayfs, as in the writable
// layer of a container.
func OnOverlay(dir string) bool {
	var st unix.Statfs_t
	err := unix.Statfs(dir, &st)
	if parent := filepath.Dir(dir); errors.Is(err, unix.ENOENT) && parent != dir {
		return OnOverlay(parent)
	}
	var file unix.Stat_t
	if err == nil && st.Type == unix.FUSE_SUPER_MAGIC && unix.Stat(dir, &file) == nil {
		mounts, _ := os.ReadFile("/proc/self/mountinfo") // without it, the type is unknown
		return mountType(string(mounts), file.Dev) == "fuse.fuse-overlayfs"
	}
	return err == nil && st.Type == unix.OVERLAYFS_SUPER_MAGIC
}

// mountType returns the type of the file system on a device, from the text of a mountinfo file, or "".
func mountType(mountinfo string, device uint64) string {
	numbers := fmt.Sprintf("%d:%d", unix.Major(device), unix.Minor(device))
	for line := range strings.Lines(mountinfo) {
		mount, source, _ := strings.Cut(line, " - ")
		if fields := strings.Fields(mount); len(fields) > 2 && fields[2] == numbers {
			kind, _, _ := strings.Cut(source, " ")
			return kind
		}
	}
	return ""
}
