package datadir

import (
	"errors"
	"io/fs"
	"os"
	"runtime"
)

// DenyWritesByOthers is chmod o-w on the directory. If it is world-writable, any user can
// replace the node's state and the code of its workers.
func (d *Dir) DenyWritesByOthers() error {
	const writeByOthers fs.FileMode = 0o002
	info, err := os.Stat(d.Root)
	if err != nil || info.Mode()&writeByOthers == 0 || runtime.GOOS == "windows" {
		return err
	}
	for _, shared := range []string{"/tmp", "/var/tmp", "/dev/shm"} {
		if other, err := os.Stat(shared); err == nil && os.SameFile(info, other) {
			return errors.New("other programs depend on the mode of " + shared)
		}
	}
	return os.Chmod(d.Root, info.Mode()&^writeByOthers)
}
