//go:build linux

package guard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// maxLinger keeps the sum of a time and Spec.Linger from overflowing.
const maxLinger = math.MaxInt64 / 2

// newSpawnMessage fills in the defaults of a Spec and finds its program.
func (g *Guard) newSpawnMessage(ctx context.Context, s Spec) (*spawnMessage, error) {
	if s.Env == nil {
		s.Env = stripEnv(os.Environ(), "NOTIFY_SOCKET")
	}
	if !g.cfg.Inherit && !filepath.IsAbs(s.Dir) {
		dir, err := g.workDir()
		if err != nil {
			return nil, err
		}
		s.Dir = filepath.Join(dir, s.Dir)
	}
	s.Env = uniqueEnv(s.Env)
	path, err := findProgram(ctx, s)
	if err != nil {
		return nil, err
	}
	return &spawnMessage{
		Path: rawString(path), Argv: convert[rawString](s.Argv), Env: convert[rawString](s.Env), Dir: rawString(s.Dir),
		Key: s.Key, Token: s.Token, Budget: cmp.Or(s.StopBudget, g.cfg.StopBudget),
		Linger: min(s.Linger, maxLinger), LingerAfterTerm: min(s.LingerAfterTerm, maxLinger),
	}, nil
}

// dupFiles duplicates the descriptors that the command gets, so that the caller may close its
// files at any time, and lists their numbers in m.
func dupFiles(m *spawnMessage, s Spec, inherit bool) (files []int, err error) {
	add := func(fd uintptr, target int) {
		var dup int
		if dup, err = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0); err == nil {
			files, m.Files = append(files, dup), append(m.Files, target)
		}
	}
	for target, f := range []*os.File{s.Stdin, s.Stdout, s.Stderr} {
		if f != nil && err == nil {
			// Fd puts a file that package os made non-blocking back into blocking mode, as os/exec does. Most programs fail on EAGAIN.
			add(f.Fd(), target)
		}
	}
	if inherit {
		for _, fd := range inheritedFDs(3) {
			if err == nil {
				add(uintptr(fd), fd)
			}
		}
	}
	if err != nil {
		closeFiles(files)
		return nil, fmt.Errorf("pass descriptors to the command: %w", err)
	}
	return files, nil
}

// uniqueEnv keeps the last value of each variable, as os/exec does. Programs disagree on which
// of two values counts.
func uniqueEnv(env []string) []string {
	seen := make(map[string]bool, len(env))
	out := make([]string, 0, len(env))
	for _, v := range slices.Backward(env) {
		if name, _, _ := strings.Cut(v, "="); !seen[name] {
			seen[name] = true
			out = append(out, v)
		}
	}
	slices.Reverse(out)
	return out
}

// inheritedFDs lists this process's descriptors, from the given number up, that an exec leaves
// open. Go opens none of those itself.
func inheritedFDs(from int) (fds []int) {
	dir, _ := os.ReadDir("/proc/self/fd")
	for _, e := range dir {
		fd, err := strconv.Atoi(e.Name())
		if err != nil || fd < from {
			continue
		}
		if flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); err == nil && flags&unix.FD_CLOEXEC == 0 {
			fds = append(fds, fd)
		}
	}
	return fds
}

// findProgram returns the path to execute. It also reads the start of the file, so that a hung
// file system blocks only this command and not the guard's loop, which waits for each exec.
func findProgram(ctx context.Context, s Spec) (string, error) {
	var path string
	done := make(chan error, 1)
	go func() {
		var err error
		if path, err = lookPath(s.Argv[0], s.Dir, s.Env); err == nil {
			if f, err := os.Open(inDir(s.Dir, path)); err == nil { // a program need not be readable
				f.Read(make([]byte, 256))
				f.Close()
			}
		}
		done <- err
	}()
	select {
	case err := <-done:
		switch {
		case err == nil:
			return path, nil
		case errors.Is(err, ErrNotFound):
			return "", &StartError{Command: s.Argv[0], Code: CodeNotFound, Reason: err.Error()}
		}
		return "", &StartError{Command: s.Argv[0], Code: CodeNotExecutable, Reason: err.Error()}
	case <-ctx.Done():
		return "", context.Cause(ctx)
	}
}

// lookPath finds a program as execvp would in the command's directory and environment.
func lookPath(name, dir string, env []string) (string, error) {
	if dir != "" {
		if err := unix.Access(dir+"/.", unix.X_OK); err != nil {
			return "", &os.PathError{Op: "chdir", Path: dir, Err: err}
		}
	}
	candidates := []string{name}
	if !strings.Contains(name, "/") {
		search := "/bin:/usr/bin"
		for _, v := range env {
			if rest, ok := strings.CutPrefix(v, "PATH="); ok {
				search = rest
			}
		}
		candidates = nil
		for d := range strings.SplitSeq(search, ":") {
			candidates = append(candidates, cmp.Or(d, ".")+"/"+name)
		}
	}
	result := ErrNotFound
	for _, path := range candidates {
		st, err := os.Stat(inDir(dir, path))
		switch {
		case err == nil && st.Mode().IsRegular() && unix.Access(inDir(dir, path), unix.X_OK) == nil:
			return path, nil
		case err == nil && (path == name || !st.IsDir()):
			result = syscall.EACCES
		case err != nil && path == name && !errors.Is(err, os.ErrNotExist):
			result = errors.Unwrap(err)
		}
	}
	return "", result
}

// inDir resolves a path against dir without cleaning it, which would change the meaning of
// ".." after a symbolic link.
func inDir(dir, path string) string {
	if dir == "" || filepath.IsAbs(path) {
		return path
	}
	return dir + "/" + path
}
