package node

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// checkIdentity reports what openIdentity would refuse, without writing. It returns
// the ID that the node would have, or "" if it would get a random one.
func checkIdentity(f *folder, wantID string, moved bool) (string, error) {
	var rec identityRecord
	if found, err := f.read(identityFile, &rec); !found {
		if _, noLog := os.Stat(f.path(raftFile)); err == nil && noLog == nil {
			err = &folderError{dir: f.dir, kind: ErrDataDirDamaged, text: identityFile + " is missing but " + raftFile + " is there"}
		}
		return wantID, err
	}
	if wantID != "" && wantID != rec.NodeID {
		return "", &folderError{dir: f.dir, kind: ErrOtherID, text: fmt.Sprintf("belongs to node %s, not to %s; drop the ID or use another directory", rec.NodeID, wantID)}
	}
	now := rec
	if lock, err := os.Open(f.path(lockFile)); err == nil {
		defer lock.Close()
		now.lockMark, _ = markOf(lock) // the zero value skips the comparison
	}
	now.KernelBoot = readKernelBoot()
	return rec.NodeID, (&identity{folder: f, id: rec.NodeID, previous: rec, record: now}).checkLocation(moved)
}

// checkWritableDir checks dir or, if it does not exist yet, its nearest ancestor.
func checkWritableDir(dir string) error {
	info, err := os.Stat(dir)
	switch parent := filepath.Dir(dir); {
	case errors.Is(err, fs.ErrNotExist) && parent != dir:
		return checkWritableDir(parent)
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
