package harness

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/miwnode/miwnode/internal/base/lazyregexp"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
	"github.com/miwnode/miwnode/internal/platform/sysproc"
)

// lockFile is locked by the run that owns a directory, so that a later run can tell whether
// the directory is abandoned.
const lockFile = "lock"

func lockDir(dir string) (release func(), err error) {
	f, err := os.Create(filepath.Join(dir, lockFile))
	if err != nil {
		return nil, fmt.Errorf("lock %s: %w", dir, err)
	}
	if err := tryLock(f); err != nil {
		f.Close()
		return nil, fmt.Errorf("lock %s: %w", dir, err)
	}
	return func() { f.Close() }, nil
}

// newRunDir creates and locks the directory of a run. The directory gets its final name only
// once it is locked, so an unlocked one always belongs to a dead run.
func newRunDir() (dir string, release func(), err error) {
	// The path must be short, because the directory holds Unix sockets.
	fresh, err := os.MkdirTemp("", "miwn-")
	if err != nil {
		return "", nil, err
	}
	defer func() {
		if err != nil {
			os.RemoveAll(fresh)
		}
	}()
	parent, err := filepath.EvalSymlinks(filepath.Dir(fresh))
	if err != nil {
		return "", nil, err
	}
	dir = filepath.Join(parent, runDirPrefix+strings.TrimPrefix(filepath.Base(fresh), "miwn-"))
	const longest = 80
	if len(dir) > longest {
		return "", nil, fmt.Errorf("path %s is too long for Unix sockets: set TMPDIR to a shorter path", dir)
	}
	if release, err = lockDir(fresh); err != nil {
		return "", nil, err
	}
	if err := os.Rename(fresh, dir); err != nil {
		release()
		return "", nil, err
	}
	return dir, release, nil
}

// runDirPrefix starts the name of every run's directory.
const runDirPrefix = "miwt-"

// removeStaleRuns removes the processes, cgroups, mounts, namespaces and directories of runs that
// were killed, and returns notices that describe them.
func removeStaleRuns(parent string) (notices []string) {
	var parts []string
	dirs, _ := filepath.Glob(filepath.Join(parent, runDirPrefix+"*"))
	for _, dir := range dirs {
		f, err := os.Open(filepath.Join(dir, lockFile))
		if err != nil {
			continue // it belongs to another user
		}
		if tryLock(f) == nil { // its run is dead
			parts = append(parts, fmt.Sprintf("%s with %d processes", dir, killMarked(dir)))
			nodes, _ := filepath.Glob(filepath.Join(dir, "n*"))
			for _, n := range nodes {
				unmount(n)
			}
			if limits, _ := localcluster.NewCPULimits(dir); limits != nil {
				err = limits.RemoveAll()
			}
			if err := errors.Join(err, os.RemoveAll(dir)); err != nil {
				notices = append(notices, fmt.Sprintf("cannot remove %s, left by a killed run: %v", dir, err))
			}
		}
		f.Close()
	}
	if spaces := deadNamespaces(); len(spaces) > 0 {
		for _, s := range spaces {
			_ = command("ip", "netns", "del", s) // the next run tries again
		}
		parts = append(parts, "the network namespaces "+strings.Join(spaces, ", "))
	}
	if len(parts) > 0 {
		notices = append(notices, "removed leftovers of a killed run: "+strings.Join(parts, "; "))
	}
	return notices
}

var namespaceName = lazyregexp.New(`^miw(\d+)-\S+`)

// deadNamespaces returns the namespaces whose creator has exited.
func deadNamespaces() (dead []string) {
	if os.Geteuid() != 0 {
		return nil
	}
	out, _ := exec.Command("ip", "netns", "list").Output() // without ip there are none
	for line := range strings.Lines(string(out)) {
		if m := namespaceName().FindStringSubmatch(line); m != nil {
			if pid, _ := strconv.Atoi(m[1]); sysproc.Gone(pid) {
				dead = append(dead, m[0])
			}
		}
	}
	return dead
}
