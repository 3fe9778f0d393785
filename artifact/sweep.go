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

// Sweep removes the artifacts that were stored before a moment and that keep does not want, and parts of those that nobody has
// gone on with since then. It returns how many artifacts it has removed. keep is called for each that is old enough, just before
// it is removed.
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

// Renew has an artifact count as stored just now, after it was compared with its digest.
// One that is missing or damaged is ErrNotFound.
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

// drop removes a file of an artifact, unless the artifact is being received.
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
