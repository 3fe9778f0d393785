//go:build !unix

package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestUnsupportedSystemWritesNothing(t *testing.T) {
	dir := t.TempDir()
	if _, err := Open(filepath.Join(dir, "new")); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("Open: %v, want ErrUnsupported", err)
	}
	if _, err := Lock(dir); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("Lock: %v, want ErrUnsupported", err)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("the directory holds %v (%v), want nothing", left, err)
	}
}
