package stall

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// Variable is the environment variable that gives a command the path of its heartbeat file.
const Variable = "MIW_HEARTBEAT_FILE"

const dirPrefix = "miw-heartbeat-"

// File is the heartbeat file of one run of a command.
//
// The command may switch to another user, so anyone may write the file. Its name is random and
// its directory cannot be listed, so only processes that were given the path can find it.
type File struct {
	path string
	dir  *os.File    // locked, so that neither removeAbandoned nor systemd-tmpfiles removes it
	seen fs.FileInfo // at the previous poll

	excused atomic.Bool // see Excuse
	stop    chan struct{}
	polling sync.WaitGroup
}

// WatchFile creates a heartbeat file and calls beat after each change of it, until Close. The file
// is in the temporary directory. If that is not writable, it is in /dev/shm, or else in fallback,
// which may be empty.
func WatchFile(timeout time.Duration, fallback string, beat func()) (*File, error) {
	f, err := createInFirst(os.TempDir(), "/dev/shm", fallback)
	if err != nil {
		return nil, fmt.Errorf("cannot create the heartbeat file: %w; set TMPDIR to a writable directory", err)
	}
	f.polling.Go(func() {
		ticker := time.NewTicker(interval(timeout))
		defer ticker.Stop()
		for {
			select {
			case <-f.stop:
				return
			case <-ticker.C:
				if f.touched() || f.excused.Load() {
					beat()
				}
			}
		}
	})
	return f, nil
}

// Excuse sets whether time passes without a command that could touch the file, which then counts as
// progress. It has no effect on a nil File.
func (f *File) Excuse(on bool) {
	if f != nil {
		f.excused.Store(on)
	}
}

// Env returns the entry for the command's environment.
func (f *File) Env() string { return Variable + "=" + f.path }

// Close stops watching the file and removes it.
func (f *File) Close() {
	close(f.stop)
	f.polling.Wait()
	if f.hasDir() {
		_ = os.RemoveAll(filepath.Dir(f.path)) // otherwise a later process removes it
	}
	_ = f.dir.Close()
}

// createInFirst creates a file under the first parent that allows it. If none does, it returns the
// first error.
func createInFirst(parents ...string) (_ *File, first error) {
	for _, parent := range parents {
		if parent == "" {
			continue
		}
		f, err := createIn(parent)
		if err == nil {
			return f, nil
		}
		if first == nil {
			first = err
		}
	}
	return nil, first
}

// swept has the directories in which this process has called removeAbandoned.
var swept sync.Map

func createIn(parent string) (*File, error) {
	parent, err := filepath.Abs(parent) // the command may change its working directory
	if err != nil {
		return nil, err
	}
	if _, done := swept.LoadOrStore(parent, true); !done {
		removeAbandoned(parent)
	}
	f := &File{path: filepath.Join(parent, dirPrefix+rand.Text(), rand.Text()), stop: make(chan struct{})}
	if err := f.create(); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// create creates the file, and its directory if that is missing.
func (f *File) create() error {
	if !f.hasDir() {
		if err := f.createDir(); err != nil {
			return err
		}
	}
	file, err := os.OpenFile(f.path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer file.Close()
	_ = file.Chmod(0o666) // some file systems have no modes
	f.seen, err = file.Stat()
	return err
}

func (f *File) createDir() error {
	name := filepath.Dir(f.path)
	if err := os.Mkdir(name, 0o700); err != nil {
		return err
	}
	dir, err := os.Open(name)
	if err != nil {
		return errors.Join(err, os.Remove(name))
	}
	_ = f.dir.Close()
	f.dir = dir
	tryLock(dir)
	_ = dir.Chmod(0o711)
	return nil
}

// hasDir reports whether the directory in the file's path is the one that createDir made.
func (f *File) hasDir() bool {
	made, err := f.dir.Stat()
	if err != nil {
		return false
	}
	found, err := os.Lstat(filepath.Dir(f.path))
	return err == nil && os.SameFile(made, found)
}

// touched reports whether the file has changed or been replaced since the previous call. It never
// compares the file's time with a clock, so a step of the wall clock has no effect.
func (f *File) touched() bool {
	now, err := os.Lstat(f.path)
	if errors.Is(err, fs.ErrNotExist) {
		_ = f.create() // the command may be unable to; the next call tries again
	}
	if err != nil {
		return false
	}
	before := f.seen
	f.seen = now
	return !os.SameFile(before, now) || !before.ModTime().Equal(now.ModTime()) || before.Size() != now.Size()
}

// removeAbandoned removes the directories of processes that were killed.
func removeAbandoned(parent string) {
	entries, _ := os.ReadDir(parent)
	for _, entry := range entries {
		if !entry.IsDir() || !strings.HasPrefix(entry.Name(), dirPrefix) {
			continue
		}
		if info, err := entry.Info(); err != nil || time.Since(info.ModTime()) < time.Minute {
			continue // its owner may be about to lock it
		}
		name := filepath.Join(parent, entry.Name())
		if dir, err := os.Open(name + "/."); err == nil { // opens nothing but a directory
			if tryLock(dir) {
				_ = os.RemoveAll(name)
			}
			_ = dir.Close()
		}
	}
}
