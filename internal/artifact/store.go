package artifact

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"

	"github.com/miwnode/miwnode/internal/base/userpath"
	"github.com/miwnode/miwnode/internal/platform/fsync"
)

// Size limits.
const (
	// MaxUpload is the maximum size of an uploaded artifact, in bytes.
	MaxUpload = 16 << 20
	// MaxSize is the maximum size of an imported, fetched or received artifact, in bytes.
	MaxSize = 256 << 20
)

// Names of the files in the directory that are not complete artifacts.
const (
	tempPattern = "put-*.tmp"
	partSuffix  = ".part"
)

// Store is a directory of artifacts, each in a file named by its digest.
type Store struct {
	dir string

	admission sync.Mutex // held by PutIf from its decision until the artifact is stored

	mu        sync.Mutex
	transfers map[transferKey]*transfer // guarded by mu
}

// Open opens the store in dir, creating the directory with mode 0700 if needed. It removes the
// temporary files of interrupted puts and downloads, and keeps partial artifacts for Fill to
// resume.
func Open(dir string) (*Store, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("open artifact store: %w", err)
	}
	abs, err := userpath.Abs(dir)
	if err != nil {
		return nil, fmt.Errorf("open artifact store: %w", err)
	}
	left, err := filepath.Glob(filepath.Join(abs, tempPattern))
	if err != nil {
		return nil, fmt.Errorf("open artifact store: %w", err)
	}
	for _, path := range left {
		if err := os.Remove(path); err != nil {
			return nil, fmt.Errorf("open artifact store: %w", err)
		}
	}
	return &Store{dir: abs, transfers: map[transferKey]*transfer{}}, nil
}

// Path returns the path of the artifact, whether or not it is stored. The caller must not
// modify the file.
func (s *Store) Path(d Digest) string { return filepath.Join(s.dir, d.String()) }

// Has reports whether the artifact is stored.
func (s *Store) Has(d Digest) bool {
	_, err := os.Stat(s.Path(d))
	return err == nil
}

// Put stores the content of r. It returns ErrTooLarge if r has more than limit bytes, and
// wraps any error from r.
func (s *Store) Put(r io.Reader, limit int64) (d Digest, size int64, err error) {
	return s.PutIf(r, limit, nil)
}

// PutIf is like Put, but stores a new artifact only if admit is nil or returns nil. It wraps
// any error from admit. admit receives the digest and size of the content, and the stored size
// of every other artifact, complete or not. Calls to admit are serialized, and each sees the
// artifacts admitted before it.
func (s *Store) PutIf(r io.Reader, limit int64, admit func(d Digest, size int64, stored map[Digest]int64) error) (d Digest, size int64, err error) {
	f, err := os.CreateTemp(s.dir, tempPattern) // mode 0600
	if err != nil {
		return Digest{}, 0, fmt.Errorf("store artifact: %w", err)
	}
	defer func() {
		_ = f.Close()
		if err != nil {
			_ = os.Remove(f.Name())
		}
	}()
	h := sha256.New()
	if size, err = io.Copy(io.MultiWriter(f, h), io.LimitReader(r, limit+1)); err != nil {
		return Digest{}, 0, fmt.Errorf("store artifact: %w", err)
	}
	if size > limit {
		return Digest{}, 0, tooLarge("the content", limit)
	}
	h.Sum(d[:0])
	if admit != nil {
		s.admission.Lock()
		defer s.admission.Unlock()
		stored, err := s.sizes()
		if err == nil && !s.Has(d) {
			delete(stored, d) // a part, which the content replaces
			err = admit(d, size, stored)
		}
		if err != nil {
			return Digest{}, 0, fmt.Errorf("store artifact: %w", err)
		}
	}
	if err := s.commit(f, d); err != nil {
		return Digest{}, 0, fmt.Errorf("store artifact: %w", err)
	}
	return d, size, nil
}

// sizes returns the bytes that the store holds of each artifact, complete or not.
func (s *Store) sizes() (map[Digest]int64, error) {
	sizes := make(map[Digest]int64)
	err := s.walk(func(d Digest, file fs.FileInfo) error {
		sizes[d] += file.Size()
		return nil
	})
	return sizes, err
}

// walk calls visit for each artifact and part file. It continues after an error and returns all of them.
func (s *Store) walk(visit func(Digest, fs.FileInfo) error) error {
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		return err
	}
	var errs []error
	for _, e := range entries {
		name := strings.TrimSuffix(e.Name(), partSuffix)
		d, err := ParseDigest(name)
		if err != nil || d.String() != name { // a temporary or unrelated file
			continue
		}
		if file, err := e.Info(); err == nil {
			errs = append(errs, visit(d, file))
		} else if !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

func tooLarge(what string, limit int64) error {
	return fmt.Errorf("%w: %s has more than %d bytes", ErrTooLarge, what, limit)
}

// commit closes f, which must be in the store's directory, and durably renames it to the
// artifact d. Windows cannot rename, replace or remove an open file.
func (s *Store) commit(f *os.File, d Digest) error {
	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		return err
	}
	err := os.Rename(f.Name(), s.Path(d))
	if err != nil && runtime.GOOS == "windows" && s.Renew(d) == nil {
		err = os.Remove(f.Name()) // an intact copy is stored, and is being read
	}
	if err != nil {
		return err
	}
	if err := fsync.Dir(s.dir); err != nil {
		return err
	}
	s.cancelTransfers(d)
	return nil
}

// Import stores a copy of a local regular file of at most MaxSize bytes.
func (s *Store) Import(path string) (d Digest, size int64, err error) {
	// Without O_NONBLOCK, opening a pipe that has no writer would block.
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return Digest{}, 0, fmt.Errorf("%w: %w", ErrNotFound, err)
	}
	if err != nil {
		return Digest{}, 0, fmt.Errorf("import artifact: %w", err)
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return Digest{}, 0, fmt.Errorf("import artifact: %w", err)
	}
	if !st.Mode().IsRegular() {
		return Digest{}, 0, fmt.Errorf("%w: %s is not a regular file", ErrRefused, path)
	}
	if st.Size() > MaxSize {
		return Digest{}, 0, tooLarge(path, MaxSize)
	}
	return s.Put(f, MaxSize)
}

// Open verifies the artifact's digest and opens it for reading. It removes a damaged artifact
// and returns ErrNotFound, as for a missing one.
func (s *Store) Open(d Digest) (*os.File, error) {
	f, err := os.Open(s.Path(d))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: %s is not in the store", ErrNotFound, d)
	}
	if err != nil {
		return nil, fmt.Errorf("open artifact: %w", err)
	}
	got, err := digestOf(f)
	switch {
	case err != nil:
	case got != d:
		_ = f.Close() // Windows cannot remove an open file
		if err = os.Remove(s.Path(d)); err == nil {
			err = fmt.Errorf("%w: %s was damaged on disk and has been removed; it can be fetched again", ErrNotFound, d)
		}
	default:
		if _, err = f.Seek(0, io.SeekStart); err == nil {
			return f, nil
		}
	}
	_ = f.Close()
	return nil, fmt.Errorf("open artifact: %w", err)
}

// digestOf hashes f from its start.
func digestOf(f *os.File) (d Digest, err error) {
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return Digest{}, err
	}
	h := sha256.New()
	if _, err := io.Copy(h, f); err != nil {
		return Digest{}, err
	}
	h.Sum(d[:0])
	return d, nil
}

// ReadAt reads part of an artifact without verifying it; the receiver must verify the whole.
// It returns the number of bytes read and the size of the artifact. It fails only with
// ErrNotFound or a disk error. An offset past the end reads nothing.
func (s *Store) ReadAt(d Digest, b []byte, offset int64) (n int, size int64, err error) {
	f, err := os.Open(s.Path(d))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, 0, fmt.Errorf("%w: %s is not in the store", ErrNotFound, d)
	}
	if err != nil {
		return 0, 0, fmt.Errorf("read artifact: %w", err)
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return 0, 0, fmt.Errorf("read artifact: %w", err)
	}
	if n, err = f.ReadAt(b, offset); err != nil && !errors.Is(err, io.EOF) {
		return 0, 0, fmt.Errorf("read artifact: %w", err)
	}
	return n, st.Size(), nil
}
