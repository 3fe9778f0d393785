package harness

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"
)

// diskSize is the size of a node's tmpfs.
const diskSize = 128 << 20

// Disks holds the data directories of a cluster. With permission to mount, each is a small
// tmpfs that can be filled completely. Without it, a full disk is simulated by a file size
// limit on the node's processes, under which every write fails with EFBIG instead of ENOSPC.
type Disks struct {
	dir     string
	mounted []string

	mu   sync.Mutex
	full map[string]bool // guarded by mu; nodes under the file size limit
}

// NewDisks creates the nodes' data directories in the cluster's directory.
func NewDisks(dir string, nodes []string) (*Disks, error) {
	d := &Disks{dir: dir, full: map[string]bool{}}
	for _, n := range nodes {
		path := filepath.Join(dir, n)
		if err := os.MkdirAll(path, 0o700); err != nil {
			return nil, fmt.Errorf("create data directory: %w", err)
		}
		if err := unix.Mount("tmpfs", path, "tmpfs", 0, fmt.Sprintf("size=%d,mode=0700", diskSize)); err == nil {
			d.mounted = append(d.mounted, path)
		} else if len(d.mounted) > 0 {
			d.Close()
			return nil, fmt.Errorf("mount %s: %w", path, err)
		}
	}
	return d, nil
}

// Kind describes the disks for a report.
func (d *Disks) Kind() string {
	if len(d.mounted) > 0 {
		return fmt.Sprintf("tmpfs of %d MiB for each node", diskSize>>20)
	}
	return "temporary directory (a file size limit of 0 simulates a full disk)"
}

func ballast(path string) string { return filepath.Join(path, "ballast") }

// Fill uses up all space on a node's disk.
func (d *Disks) Fill(node string) error {
	if len(d.mounted) == 0 {
		return d.failWrites(node)
	}
	f, err := os.Create(ballast(filepath.Join(d.dir, node)))
	if err != nil {
		return fmt.Errorf("fill the disk of %s: %w", node, err)
	}
	defer f.Close()
	chunk := make([]byte, 1<<20)
	for len(chunk) > 0 {
		_, err := f.Write(chunk)
		switch {
		case errors.Is(err, unix.ENOSPC):
			chunk = chunk[:len(chunk)/2] // retry with less, down to the last byte
		case err != nil:
			return fmt.Errorf("fill the disk of %s: %w", node, err)
		}
	}
	return nil
}

// failWrites makes every write of a node to a file fail until Free, although its
// disk shows free space.
func (d *Disks) failWrites(node string) error {
	d.mu.Lock()
	d.full[node] = true
	d.mu.Unlock()
	return errors.Join(d.reapplyLimit(node), d.removeBallast(node))
}

// Free undoes Fill.
func (d *Disks) Free(node string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.full, node)
	return errors.Join(d.limit(node, unix.RLIM_INFINITY), d.removeBallast(node))
}

func (d *Disks) removeBallast(node string) error {
	if err := os.Remove(ballast(filepath.Join(d.dir, node))); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("free the disk of %s: %w", node, err)
	}
	return nil
}

// reapplyLimit sets the file size limit of a node with a full disk, whose process may have
// been restarted since.
func (d *Disks) reapplyLimit(node string) error {
	d.mu.Lock()
	defer d.mu.Unlock() // held throughout, or the limit could be set after Free has lifted it
	if !d.full[node] {
		return nil
	}
	return d.limit(node, 0)
}

func (d *Disks) limit(node string, size uint64) error {
	var errs []error
	for pid, of := range marked(d.dir) {
		if of != node {
			continue
		}
		var old unix.Rlimit
		if err := unix.Prlimit(pid, unix.RLIMIT_FSIZE, nil, &old); err != nil {
			continue // it has just exited
		}
		if err := unix.Prlimit(pid, unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: min(size, old.Max), Max: old.Max}, nil); err != nil && !errors.Is(err, unix.ESRCH) {
			errs = append(errs, fmt.Errorf("set the file size limit of %s: %w", node, err))
		}
	}
	return errors.Join(errs...)
}

// Close unmounts the disks. All processes that use them must have exited.
func (d *Disks) Close() {
	for _, path := range d.mounted {
		unmount(path)
	}
	d.mounted = nil
}

// unmount unmounts path if it is a mount point. A failure is reported later, when the
// directory cannot be removed.
func unmount(path string) { _ = unix.Unmount(path, unix.MNT_DETACH) }
