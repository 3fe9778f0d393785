package artifact

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// Sweep removes the complete and partial artifacts that were last modified before the given
// time and for which keep returns false. It calls keep just before each removal. It returns
// the number of complete artifacts removed.
func (s *Store) Sweep(before time.Time, keep func(Digest) bool) (removed int, err error) {
	err = s.walk(func(d Digest, file fs.FileInfo) error {
		if !file.ModTime().Before(before) || keep(d) {
			return nil
		}
		gone, err := s.drop(d, file.Name())
		if gone && !strings.HasSuffix(file.Name(), partSuffix) {
			removed++
		}
		return err
	})
	if err != nil {
		return removed, fmt.Errorf("sweep artifacts: %w", err)
	}
	return removed, nil
}

// Renew verifies an artifact's digest and sets its modification time to now, which protects it
// from Sweep. It returns ErrNotFound if the artifact is missing or damaged.
func (s *Store) Renew(d Digest) error {
	f, err := s.Open(d)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := os.Chtimes(s.Path(d), time.Time{}, time.Now()); err != nil {
		return fmt.Errorf("renew artifact: %w", err)
	}
	return nil
}

// drop removes a file of the artifact d, unless a Fill of d is in progress.
func (s *Store) drop(d Digest, name string) (bool, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.transfers[transferKey{digest: d}] != nil {
		return false, nil
	}
	err := os.Remove(filepath.Join(s.dir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}
