package localcluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// CPULimits limits the CPU time of child processes, as a container runtime does. Its cgroups are
// below that of this process, whose settings it never changes and whose limits still apply.
type CPULimits struct {
	// Priority secures the quotas on a machine that has other work, at the expense of that work.
	Priority bool

	parent string // the directory of this process's cgroup
	prefix string // of the names of its cgroups
	v1     bool
}

// NewCPULimits returns the limits of the run that owns the temporary directory dir, or the reason
// why this process cannot set any.
func NewCPULimits(dir string) (*CPULimits, error) {
	membership, _ := os.ReadFile("/proc/self/cgroup") // findCgroup reports that there is none
	mounts, _ := os.ReadFile("/proc/self/mountinfo")
	parent, v1, err := findCgroup(string(membership), string(mounts))
	if err != nil {
		return nil, err
	}
	control := filepath.Join(parent, "cgroup.subtree_control")
	if enabled, _ := os.ReadFile(control); !v1 && !slices.Contains(strings.Fields(string(enabled)), "cpu") {
		return nil, fmt.Errorf("a CPU limit needs the cpu controller, which %s lacks: run in a delegated cgroup, and write +cpu to that file", control)
	}
	l := &CPULimits{parent: parent, prefix: filepath.Base(dir) + "-", v1: v1}
	if err := errors.Join(l.create("probe", 0.01), l.Remove("probe")); err != nil {
		return nil, fmt.Errorf("a CPU limit needs root or a delegated cgroup: %w", err)
	}
	return l, nil
}

// findCgroup returns the directory of a process's CPU cgroup, given its files cgroup and mountinfo.
func findCgroup(membership, mounts string) (dir string, v1 bool, err error) {
	hasCPU := func(list string) bool { return slices.Contains(strings.Split(list, ","), "cpu") }
	var path string
	for line := range strings.Lines(membership) {
		if f := strings.SplitN(strings.TrimSpace(line), ":", 3); len(f) == 3 && !v1 && (f[1] == "" || hasCPU(f[1])) {
			path, v1 = f[2], f[1] != ""
		}
	}
	for line := range strings.Lines(mounts) {
		f := strings.Fields(line) // the root is f[3], the mount point is f[4], and the options come last
		if v1 && strings.Contains(line, " - cgroup ") && hasCPU(f[len(f)-1]) || !v1 && strings.Contains(line, " - cgroup2 ") {
			// A path outside of the cgroup namespace starts with "/..".
			if rel, err := filepath.Rel("."+f[3], "."+path); path != "" && err == nil && filepath.IsLocal(rel) {
				return filepath.Join(f[4], rel), v1, nil
			}
		}
	}
	return "", false, errors.New("a CPU limit needs the cgroup of this process, which is not mounted")
}

func (l *CPULimits) dir(name string) string { return filepath.Join(l.parent, l.prefix+name) }

// Set limits a child process and its descendants to a share of one core, which is at least 0.01.
// It replaces an earlier limit of that name.
func (l *CPULimits) Set(name string, pid int, share float64) error {
	if err := l.create(name, share); err != nil {
		return err
	}
	err := moveProcess(l.dir(name), pid) // first, so that new children inherit the limit
	for _, child := range Descendants(pid) {
		err = errors.Join(err, moveProcess(l.dir(name), child))
	}
	return err
}

// create creates a cgroup with a quota for the default period of 100ms.
func (l *CPULimits) create(name string, share float64) error {
	dir, quota, weight := l.dir(name), int(share*100_000), 1
	if l.Priority {
		weight = 20
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	if l.v1 {
		return errors.Join(writeValue(dir, "cpu.cfs_quota_us", quota), writeValue(dir, "cpu.shares", 1024*weight))
	}
	// Below a cgroup that has processes, only a threaded one can have any.
	return errors.Join(writeValue(dir, "cgroup.type", "threaded"), writeValue(dir, "cpu.max", quota), writeValue(dir, "cpu.weight", 100*weight))
}

// Remove ends a limit, if it exists, and removes its cgroup.
func (l *CPULimits) Remove(name string) error {
	dir, list := l.dir(name), "cgroup.threads"
	if l.v1 {
		list = "cgroup.procs"
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return Retry(ctx, func(context.Context) error { // a process may be forking or exiting
		ids, err := os.ReadFile(filepath.Join(dir, list))
		if errors.Is(err, os.ErrNotExist) {
			return nil
		}
		for field := range strings.FieldsSeq(string(ids)) {
			id, _ := strconv.Atoi(field)
			err = errors.Join(err, moveProcess(l.parent, id))
		}
		return errors.Join(err, os.Remove(dir))
	})
}

// RemoveAll ends all limits of the run, including those set by a process that was killed.
func (l *CPULimits) RemoveAll() error {
	entries, err := os.ReadDir(l.parent)
	for _, e := range entries {
		if name, ok := strings.CutPrefix(e.Name(), l.prefix); ok {
			err = errors.Join(err, l.Remove(name))
		}
	}
	return err
}

// moveProcess moves a process to a cgroup, unless it has exited.
func moveProcess(dir string, pid int) error {
	if err := writeValue(dir, "cgroup.procs", pid); !errors.Is(err, syscall.ESRCH) {
		return err
	}
	return nil
}

func writeValue(dir, file string, value any) error {
	return os.WriteFile(filepath.Join(dir, file), fmt.Append(nil, value), 0o600)
}
