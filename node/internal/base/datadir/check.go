package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// CheckIdentity runs the ID and location checks of OpenIdentity without writing. It returns
// the ID that the node would have, or "" if it would get a random one.
func CheckIdentity(d *Dir, wantID string, moved bool) (string, error) {
	var rec IdentityRecord
	if found, err := d.Read(IdentityFile, &rec); !found {
		if _, noLog := os.Stat(d.Path(RaftFile)); err == nil && noLog == nil {
			err = &Error{Dir: d.Root, Kind: ErrDamaged, Text: IdentityFile + " is missing but " + RaftFile + " exists"}
		}
		return wantID, err
	}
	if wantID != "" && wantID != rec.NodeID {
		return "", &Error{Dir: d.Root, Kind: ErrOtherID, Text: fmt.Sprintf("belongs to node %s, not to %s; omit the ID or use another directory", rec.NodeID, wantID)}
	}
	now := rec
	if lock, err := os.Open(d.Path(LockFile)); err == nil {
		defer lock.Close()
		now.LockFileID, _ = lockIDOf(lock) // the zero value skips the comparison
	}
	now.KernelBoot = readKernelBoot()
	return rec.NodeID, (&Identity{dir: d, ID: rec.NodeID, Previous: rec, Record: now}).checkLocation(moved)
}

// CheckWritableDir checks dir or, if it does not exist yet, its nearest ancestor.
func CheckWritableDir(dir string) error {
	info, err := os.Stat(dir)
	switch parent := filepath.Dir(dir); {
	case errors.Is(err, fs.ErrNotExist) && parent != dir:
		return CheckWritableDir(parent)
	case err != nil:
		return err
	case !info.IsDir():
		return fmt.Errorf("%s is not a directory", dir)
	}
	if err := writable(dir); err != nil {
		return fmt.Errorf("%s is not writable: %w", dir, err)
	}
	return nil
}
