package datadir

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/syncutil"
	"github.com/miwnode/miwnode/node/internal/failpoint"
)

// Names in the data folder.
const (
	LockFile     = "lock"
	IdentityFile = "node.json"
	PromiseFile  = "promise.json"
	PeersFile    = "peers.json"
	RaftFile     = "raft.db"
)

// Format is written into every file of ours; a larger one is of a newer version.
const Format = 1

// errLocked: another open file holds the lock.
var errLocked = errors.New("locked")

// Dir is a locked data folder.
type Dir struct {
	Root    string
	Hooks   *failpoint.Hooks // nil: none
	Monitor *DiskMonitor     // nil: none

	mu   sync.Mutex
	lock *os.File // nil once released
}

// Open makes dir if needed and locks it. The lock is the kernel's (flock):
// it ends with the process, however that ends.
func Open(dir string) (*Dir, error) {
	fail := func(kind error, format string, args ...any) (*Dir, error) {
		return nil, &Error{Dir: dir, Kind: kind, Text: fmt.Sprintf(format, args...)}
	}
	if err := Make(dir); err != nil {
		return fail(err, "cannot be created: %v", err)
	}
	f, err := os.OpenFile(filepath.Join(dir, LockFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return fail(err, "cannot be locked: %v", err)
	}
	if err := takeLock(dir, f, "stop it, or give this node its own directory"); err != nil {
		return nil, err
	}
	// The pid is for people who meet the lock; nothing depends on it.
	pid := fmt.Sprintf("%d\n", os.Getpid())
	if n, err := f.WriteAt([]byte(pid), 0); err == nil {
		_ = f.Truncate(int64(n))
	}
	return &Dir{Root: dir, lock: f}, nil
}

// Lock locks an existing directory without writing to it. One without a lock
// file is not in use, and stays unlocked.
func Lock(dir string) (*Dir, error) {
	if info, err := os.Stat(dir); err != nil {
		return nil, &Error{Dir: dir, Kind: err, Text: errors.Unwrap(err).Error()}
	} else if !info.IsDir() {
		return nil, &Error{Dir: dir, Kind: fs.ErrInvalid, Text: "is a file, not a directory"}
	}
	f, err := os.OpenFile(filepath.Join(dir, LockFile), os.O_RDWR, 0) // NFS locks need write access
	if err != nil {
		f, err = os.Open(filepath.Join(dir, LockFile))
	}
	if errors.Is(err, fs.ErrNotExist) {
		return &Dir{Root: dir}, nil
	}
	if err != nil {
		return nil, &Error{Dir: dir, Kind: err, Text: fmt.Sprintf("cannot be locked: %v", err)}
	}
	if err := takeLock(dir, f, "stop it first"); err != nil {
		return nil, err
	}
	return &Dir{Root: dir, lock: f}, nil
}

// takeLock locks f, or closes it and names the process that holds the lock.
func takeLock(dir string, f *os.File, advice string) error {
	err := lockExclusive(f)
	if err == nil {
		return nil
	}
	defer f.Close()
	if !errors.Is(err, errLocked) {
		return &Error{Dir: dir, Kind: err, Text: fmt.Sprintf("cannot be locked: %v", err)}
	}
	holder := "another process"
	buf := make([]byte, 32)
	n, _ := f.ReadAt(buf, 0)
	if pid := strings.TrimSpace(string(buf[:n])); pid != "" {
		holder = "process " + pid
	}
	return &Error{Dir: dir, Kind: ErrInUse, Text: fmt.Sprintf("in use by %s; %s", holder, advice)}
}

// Make makes dir and what it lies in, and has each written down in its
// parent: a folder that a power cut takes with it takes a vote along.
func Make(dir string) error {
	var missing []string
	for d := filepath.Clean(dir); ; d = filepath.Dir(d) {
		if _, err := os.Stat(d); err == nil || filepath.Dir(d) == d {
			break
		}
		missing = append(missing, d)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	for _, d := range missing {
		if err := SyncDir(filepath.Dir(d)); err != nil {
			return err
		}
	}
	return nil
}

func (d *Dir) Path(name string) string { return filepath.Join(d.Root, name) }

// LockID tells the lock file from those of copies.
func (d *Dir) LockID() (LockFileID, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.lock == nil {
		return LockFileID{}, os.ErrClosed
	}
	return lockIDOf(d.lock)
}

// CheckInterval is how often a node looks whether its folder is there.
const CheckInterval = 5 * time.Second

// Watch returns an error once the folder is gone, is another one or can't be
// written to. Open files go on working without it, so nothing else would tell
// that what they take will not be there at the next start.
func (d *Dir) Watch(ctx context.Context) error {
	for {
		if err := syncutil.Sleep(ctx, CheckInterval); err != nil {
			return nil
		}
		if err := d.check(); err != nil {
			return fmt.Errorf("%w: %w", ErrStorage, err)
		}
	}
}

// check tells what is wrong with the folder, nil if nothing is.
func (d *Dir) check() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.lock == nil {
		return nil // released: no concern of this node's any more
	}
	there, err := os.Stat(d.Path(LockFile))
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s was removed or moved while the node was running", d.Root)
	}
	if err != nil {
		return fmt.Errorf("%s cannot be accessed: %w", d.Root, err)
	}
	if mine, err := d.lock.Stat(); err == nil && !os.SameFile(there, mine) {
		return fmt.Errorf("%s was replaced while the node was running", d.Root)
	}
	if err := writable(d.Root); err != nil {
		return fmt.Errorf("%s is not writable: %w", d.Root, err)
	}
	return nil
}

// Release unlocks the folder.
func (d *Dir) Release() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.lock != nil {
		_ = d.lock.Close()
		d.lock = nil
	}
}

// Read fills v from a file of the folder; found is false if there is none.
func (d *Dir) Read(name string, v any) (found bool, err error) {
	b, err := os.ReadFile(d.Path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, &Error{Dir: d.Root, Kind: ErrDamaged, Text: fmt.Sprintf("cannot read %s: %v", name, err)}
	}
	var head struct {
		Format int `json:"format"`
	}
	if err := json.Unmarshal(b, &head); err != nil || head.Format < 1 {
		return false, &Error{
			Dir: d.Root, Kind: ErrDamaged,
			Text: fmt.Sprintf("%s is damaged or truncated (%d bytes); restore the directory, or start with an empty one as a new node", name, len(b)),
		}
	}
	if head.Format > Format {
		return false, &Error{
			Dir: d.Root, Kind: ErrNewer,
			Text: fmt.Sprintf("%s has format %d, but this version supports up to %d; run the newer version", name, head.Format, Format),
		}
	}
	if err := json.Unmarshal(b, v); err != nil {
		return false, &Error{Dir: d.Root, Kind: ErrDamaged, Text: fmt.Sprintf("%s is damaged: %v", name, err)}
	}
	return true, nil
}

// Write replaces a file of the folder; once it returns nil the new content
// survives a loss of power, and at no moment is there half a file.
func (d *Dir) Write(name string, v any) error {
	b, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return err
	}
	if name == PeersFile { // the other files are written under locks that status needs
		d.Monitor.awaitSpace()
	}
	points := failpointsByFile[name]
	err = failpoint.Around(d.Hooks, points.write, points.renamed, func() error {
		tmp := d.Path(name + ".tmp")
		if err := WriteSynced(tmp, append(b, '\n')); err != nil {
			return err
		}
		return os.Rename(tmp, d.Path(name))
	})
	if err == nil {
		err = SyncDir(d.Root)
	}
	if err == nil {
		err = failpoint.Hit(d.Hooks, points.written)
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	return nil
}

func WriteSynced(path string, b []byte) error {
	w, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = w.Write(b)
	if err == nil {
		err = w.Sync()
	}
	return errors.Join(err, w.Close())
}

func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// fileFailpoints are those around the writing of a file of the folder.
type fileFailpoints struct{ write, renamed, written failpoint.Name }

var failpointsByFile = map[string]fileFailpoints{
	IdentityFile: {failpoint.IdentityWrite, failpoint.IdentityRenamed, failpoint.IdentityWritten},
	PromiseFile:  {failpoint.PromiseWrite, failpoint.PromiseRenamed, failpoint.PromiseWritten},
	PeersFile:    {failpoint.AddressesWrite, failpoint.AddressesRenamed, failpoint.AddressesWritten},
}
