package datadir

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/platform/fsync"
)

// File names in the data directory.
const (
	LockFile       = "lock"
	IdentityFile   = "node.json"
	CommitmentFile = "promise.json"
	ResetFile      = "reset.json"
	PeersFile      = "peers.json"
	RaftFile       = "raft.db"
	ActivityFile   = "activity"
	CrashFile      = "crash.txt"
)

// Format is the version that is written into each JSON file. A higher value means that a newer
// release wrote the file.
const Format = 1

// RecoveryFormat is the format of CommitmentFile while it holds a promise to a recovery, and of ResetFile
// while a former state is moved back. Release 0.3.0, which would ignore both, then refuses the directory.
const RecoveryFormat = 2

// errLocked means that another open file holds the lock.
var errLocked = errors.New("locked")

// Dir is a locked data directory.
type Dir struct {
	Root    string
	Hooks   *failpoint.Hooks // may be nil
	Monitor *DiskMonitor     // may be nil

	owner *owner // nil unless files are given to another user; see KeepOwner

	mu   sync.Mutex
	lock *os.File // nil once released
}

// Open creates dir if needed, locks it and keeps its owner. The kernel releases the lock
// however the process exits.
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
	// The PID only helps an operator find the holder; nothing depends on it.
	pid := fmt.Sprintf("%d\n", os.Getpid())
	if n, err := f.WriteAt([]byte(pid), 0); err == nil {
		_ = f.Truncate(int64(n))
	}
	d := &Dir{Root: dir, lock: f}
	d.KeepOwner()
	return d, nil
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

// Make creates dir and its missing ancestors, and syncs the parent of each. Otherwise a power
// failure could lose the directory, and with it a saved vote.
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
		if err := fsync.Dir(filepath.Dir(d)); err != nil {
			return err
		}
	}
	return nil
}

// Path returns the path of the named file in the directory.
func (d *Dir) Path(name string) string { return filepath.Join(d.Root, name) }

// LockID returns the identity of the lock file, which distinguishes the directory from its
// copies.
func (d *Dir) LockID() (LockFileID, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.lock == nil {
		return LockFileID{}, os.ErrClosed
	}
	return lockIDOf(d.lock)
}

// CheckInterval is how often a node checks its data directory.
const CheckInterval = 5 * time.Second

// Watch returns an error once the directory is removed, replaced or no longer writable, and
// nil when ctx is done. Open files keep working without the directory, so nothing else would
// reveal that their data will be missing at the next start.
func (d *Dir) Watch(ctx context.Context) error {
	d.giveAll()
	for syncutil.Sleep(ctx, CheckInterval) == nil {
		if err := d.check(); err != nil {
			return fmt.Errorf("%w: %w", ErrStorage, err)
		}
		d.giveAll()
	}
	return nil
}

// check returns an error if the directory is removed, replaced or not writable.
func (d *Dir) check() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.lock == nil {
		return nil // already released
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

// Release unlocks the directory. It may be called more than once.
func (d *Dir) Release() {
	d.giveAll()
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.lock != nil {
		unlock(d.lock)
		_ = d.lock.Close()
		d.lock = nil
	}
}

// Read decodes the named JSON file into v. found is false if the file does not exist or there
// is an error.
func (d *Dir) Read(name string, v any) (found bool, err error) {
	b, err := os.ReadFile(d.Path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		err = fmt.Errorf("cannot read %s: %w", name, err)
		return false, cmp.Or[error](d.AccessError(err), &Error{Dir: d.Root, Kind: ErrDamaged, Text: err.Error()})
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
	newest := Format
	if name == CommitmentFile || name == ResetFile {
		newest = RecoveryFormat
	}
	if head.Format > newest {
		return false, &Error{
			Dir: d.Root, Kind: ErrNewer,
			Text: fmt.Sprintf("%s has format %d, but this version supports up to %d; run the newer version", name, head.Format, newest),
		}
	}
	if err := json.Unmarshal(b, v); err != nil {
		return false, &Error{Dir: d.Root, Kind: ErrDamaged, Text: fmt.Sprintf("%s is damaged: %v", name, err)}
	}
	return true, nil
}

// Write atomically replaces the named file with v as JSON. Once it returns nil, the new
// content survives a power failure.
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
		err := WriteSynced(tmp, append(b, '\n'))
		d.give(name + ".tmp")
		if err != nil {
			return err
		}
		return os.Rename(tmp, d.Path(name))
	})
	if err == nil {
		err = fsync.Dir(d.Root)
	}
	if err == nil {
		err = failpoint.Hit(d.Hooks, points.written)
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	return nil
}

// WriteSynced writes b to path and syncs the file, but not its directory.
func WriteSynced(path string, b []byte) error {
	return StreamSynced(path, func(w io.Writer) error {
		_, err := w.Write(b)
		return err
	})
}

// StreamSynced is WriteSynced for content that write produces.
func StreamSynced(path string, write func(io.Writer) error) error {
	w, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if err = write(w); err == nil {
		err = w.Sync()
	}
	return errors.Join(err, w.Close())
}

// fileFailpoints are the failpoints around the write of one file.
type fileFailpoints struct{ write, renamed, written failpoint.Name }

var failpointsByFile = map[string]fileFailpoints{
	IdentityFile:   {failpoint.IdentityWrite, failpoint.IdentityRenamed, failpoint.IdentityWritten},
	CommitmentFile: {failpoint.CommitmentWrite, failpoint.CommitmentRenamed, failpoint.CommitmentWritten},
	PeersFile:      {failpoint.AddressesWrite, failpoint.AddressesRenamed, failpoint.AddressesWritten},
}
