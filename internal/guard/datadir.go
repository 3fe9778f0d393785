//go:build linux

package guard

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	lockName = "guard.lock"
	runsName = "runs"

	lockHeader = "miwnode guard " // followed by the directory's ID and a newline; never rewritten
	lockIDLen  = 32
)

// holder identifies the guard that holds the lock. Each guard writes it after the header.
type holder struct {
	PID        int    `json:"pid"`
	Start      uint64 `json:"start"`
	Namespace  uint64 `json:"namespace"` // pid namespace
	Owner      int    `json:"owner"`     // the node's process
	OwnerStart uint64 `json:"owner_start"`
}

// dataDir is an open guard.lock. The lock holder may write this file and the runs file.
type dataDir struct {
	dir  string
	f    *os.File
	mark string // identifies the runs of this directory; a copy of the directory has another mark
}

// openDataDir opens guard.lock. If the file is missing and create is false, the error matches
// os.ErrNotExist.
func openDataDir(dir string, create bool) (*dataDir, error) {
	flags := os.O_RDWR
	if create {
		flags |= os.O_CREATE
	}
	f, err := os.OpenFile(filepath.Join(dir, lockName), flags, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open guard lock: %w", err)
	}
	return &dataDir{dir: dir, f: f}, nil
}

func (d *dataDir) close() {
	// A concurrent fork would keep the lock beyond the close.
	_ = unix.Flock(int(d.f.Fd()), unix.LOCK_UN)
	d.f.Close()
}

// tryLock takes the lock without blocking and sets the mark. It returns ErrFolderInUse if the
// lock is held.
func (d *dataDir) tryLock() error {
	for {
		err := unix.Flock(int(d.f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		switch err {
		case nil:
			return d.identify()
		case unix.EINTR:
		case unix.EWOULDBLOCK:
			return ErrFolderInUse
		default:
			return fmt.Errorf("lock %s: %w", d.f.Name(), err)
		}
	}
}

// identify reads or creates the directory's ID and derives the mark. The mark includes device
// and inode, so that a directory and its copy never claim each other's commands.
func (d *dataDir) identify() error {
	var st unix.Stat_t
	if err := unix.Fstat(int(d.f.Fd()), &st); err != nil {
		return fmt.Errorf("stat guard lock: %w", err)
	}
	head := make([]byte, len(lockHeader)+lockIDLen+1)
	n, err := d.f.ReadAt(head, 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("read guard lock: %w", err)
	}
	if n < len(head) || !bytes.HasPrefix(head, []byte(lockHeader)) || head[len(head)-1] != '\n' {
		id := make([]byte, lockIDLen/2)
		rand.Read(id)
		head = []byte(lockHeader + hex.EncodeToString(id) + "\n")
		if err := d.f.Truncate(0); err != nil {
			return fmt.Errorf("write guard lock: %w", err)
		}
		if _, err := d.f.WriteAt(head, 0); err != nil {
			return fmt.Errorf("write guard lock: %w", err)
		}
		if err := d.f.Sync(); err != nil {
			return fmt.Errorf("write guard lock: %w", err)
		}
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %d %d", head, st.Dev, st.Ino))
	d.mark = hex.EncodeToString(sum[:8])
	return nil
}

// hold records the current lock holder.
func (d *dataDir) hold(h holder) error {
	b, err := json.Marshal(h)
	if err != nil {
		return err
	}
	at := int64(len(lockHeader) + lockIDLen + 1)
	if err := d.f.Truncate(at); err != nil {
		return fmt.Errorf("write guard lock: %w", err)
	}
	if _, err := d.f.WriteAt(append(b, '\n'), at); err != nil {
		return fmt.Errorf("write guard lock: %w", err)
	}
	return nil
}

// holder returns the current or last lock holder. It reads without the lock, and returns the
// zero value if the record is partly written.
func (d *dataDir) holder() (h holder) {
	b, err := os.ReadFile(d.f.Name())
	if err != nil {
		return h
	}
	if _, rest, ok := strings.Cut(string(b), "\n"); ok && json.Unmarshal([]byte(rest), &h) != nil {
		return holder{}
	}
	return h
}

// alive reports whether the process is running and visible to this one.
func alive(pid int, start uint64) bool {
	if pid == 0 {
		return false
	}
	p, err := readProc(pid)
	return err == nil && p.start == start && !p.ended()
}
