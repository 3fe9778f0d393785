package datadir

import (
	"fmt"
	"log/slog"
	"time"
)

// LockFileID identifies a lock file independently of its content, so that a copy of the
// directory has a different one. A zero field means unknown.
type LockFileID struct {
	Device uint64 `json:"lock_device,omitempty"`
	Inode  uint64 `json:"lock_inode,omitempty"`
	// Born is the file's creation time, which cannot be set. It is needed because new file
	// systems tend to give the same inode numbers to their first files.
	Born time.Time `json:"lock_born,omitzero"`
	// Disk is the kernel's sequence number of the disk behind Device. Unlike
	// Device, it is not reused until the next reboot.
	Disk uint64 `json:"lock_disk,omitempty"`
	// PID is the process that holds the lock.
	PID int `json:"lock_pid,omitempty"`
}

// sameFile reports whether m and other differ at most in their device.
func (m LockFileID) sameFile(other LockFileID) bool {
	return m.Inode == other.Inode && (m.Born.IsZero() || other.Born.IsZero() || m.Born.Equal(other.Born))
}

func (m LockFileID) String() string {
	s := fmt.Sprintf("inode %d on device %d", m.Inode, m.Device)
	if !m.Born.IsZero() {
		s += ", created " + m.Born.Format(time.RFC3339Nano)
	}
	return s
}

// locationChange returns evidence that the directory is not the one that the previous start
// used, or "" if there is none. A move cannot be distinguished from a copy, and copies are
// dangerous: a node that runs on both can vote twice.
//
// Inode numbers and creation times survive reboots and remounts. Device numbers do not, so a
// different device counts only within one kernel boot. Without a boot ID, a reboot cannot be
// distinguished from a change of device.
func locationChange(before, now IdentityRecord) string {
	switch {
	case before.Inode == 0 || now.Inode == 0:
		return ""
	case !before.sameFile(now.LockFileID):
	case before.Device != now.Device && before.KernelBoot != "" && before.KernelBoot == now.KernelBoot:
	default:
		return ""
	}
	return fmt.Sprintf("its lock file was %s, and is now %s", before.LockFileID, now.LockFileID)
}

// checkLocation refuses a data directory that is not where it was at its last
// start, unless moved is set or it looks like a reattached volume: the same lock
// file on another device, with no sign of the original on this machine.
func (id *Identity) checkLocation(moved bool) error {
	before := id.Previous
	if id.Moved = locationChange(before, id.Record); id.Moved == "" || moved {
		return nil
	}
	if !before.sameFile(id.Record.LockFileID) {
		return copiedError(id.dir, id.ID, id.Moved)
	}
	if why := originalInUse(before.LockFileID); why != "" {
		return copiedError(id.dir, id.ID, id.Moved+"; "+why)
	}
	id.Record.Reattached = true
	return nil
}

// copiedError returns the error that rejects a copied or moved directory.
func copiedError(d *Dir, nodeID, why string) error {
	return &Error{Dir: d.Root, Kind: ErrCopied, Text: fmt.Sprintf(
		"was copied, moved, restored or remounted since node %s last started: %s. "+
			"If a copy runs alongside the original, one voter can vote twice, which allows two leaders and two owners of a key. "+
			"If this is the only remaining copy, and it is unchanged since the node last stopped, start it once with --moved (node.Config.Moved). "+
			"Otherwise move it aside: an empty directory joins as a new node",
		nodeID, why)}
}

// LogMoved logs the outcome of the location check. moved is node.Config.Moved.
func (id *Identity) LogMoved(log *slog.Logger, moved bool) {
	switch {
	case id.Moved != "" && !moved:
		log.Info("the data directory is on another device than at the last start: treating it as a reattached volume", "why", id.Moved)
	case id.Moved != "":
		log.Warn("treating the data directory as the original because --moved (node.Config.Moved) is set: do not start any other copy of it", "why", id.Moved)
	case moved:
		log.Warn("the data directory was not moved: remove --moved (node.Config.Moved), because it allows a copy to start")
	}
}
