//go:build linux

package guard

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// workDirName is the subdirectory of the data directory that replaces a deleted working directory.
const workDirName = "workdir"

// workDir returns the working directory of this process, or its substitute if a deploy has deleted it.
// The last resort is a directory of its own, because in any other, such as the root or a parent, a
// command's relative paths could name files that it was never meant to run or delete.
func (g *Guard) workDir() (string, error) {
	dir, err := os.Getwd()
	if err == nil {
		return dir, nil
	}
	if info, err := os.Stat(g.startDir); err == nil && info.IsDir() {
		return g.startDir, nil
	}
	if g.cfg.Dir == "" {
		return "", fmt.Errorf("find working directory: %w", err)
	}
	dir = filepath.Join(g.cfg.Dir, workDirName)
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return "", fmt.Errorf("replace the deleted working directory: %w", err)
	}
	g.warnNoWorkDir.Do(func() {
		g.cfg.Logger.Warn("the working directory was deleted, so commands start in an empty one: restart the node if they use relative paths", "was", g.startDir, "dir", dir)
	})
	return dir, nil
}
