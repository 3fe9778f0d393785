package stall

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

func newFile(t *testing.T, parents ...string) *File {
	t.Helper()
	f, err := createInFirst(parents...)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func TestFile_Touched(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0o077))
	f := newFile(t, t.TempDir())
	defer f.Close()
	setTime := func(d time.Duration) func() error {
		return func() error { return os.Chtimes(f.path, time.Time{}, time.Now().Add(d)) }
	}
	for _, step := range []struct {
		name string
		do   func() error
		want bool
	}{
		{"nothing", func() error { return nil }, false},
		{"a touch after the clock stepped forward", setTime(time.Hour), true},
		{"a touch after the clock stepped back", setTime(-time.Hour), true},
		{"a write", func() error { return os.WriteFile(f.path, []byte("1"), 0o600) }, true},
		{"a replacement", func() error {
			return errors.Join(os.WriteFile(f.path+"~", []byte("2"), 0o600), os.Rename(f.path+"~", f.path))
		}, true},
		{"a removal", func() error { return os.Remove(f.path) }, false},
		{"a touch of the restored file", setTime(time.Second), true},
		{"a removal of the directory", func() error { return os.RemoveAll(filepath.Dir(f.path)) }, false},
		{"a touch in the restored directory", setTime(time.Second), true},
	} {
		if err := step.do(); err != nil {
			t.Fatalf("%s: %v", step.name, err)
		}
		if first, second := f.touched(), f.touched(); first != step.want || second {
			t.Errorf("after %s, touched = %v and then %v, want %v and false", step.name, first, second, step.want)
		}
	}
	for path, want := range map[string]fs.FileMode{f.path: 0o666, filepath.Dir(f.path): 0o711} {
		if info, err := os.Stat(path); err != nil || info.Mode().Perm() != want {
			t.Errorf("%s is %v (error %v), want mode %v for other users", path, info, err, want)
		}
	}
}

func TestFile_FallsBackAndCleansUp(t *testing.T) {
	parent := t.TempDir()
	missing := filepath.Join(parent, "missing")
	if _, err := createInFirst(missing, ""); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("without a usable directory, the error is %v", err)
	}
	live, killed := newFile(t, missing, parent), newFile(t, parent)
	for _, f := range []*File{live, killed} {
		if err := os.Chtimes(filepath.Dir(f.path), time.Time{}, time.Now().Add(-time.Hour)); err != nil {
			t.Fatal(err)
		}
	}
	killed.dir.Close()
	removeAbandoned(parent)
	if _, err := os.Stat(live.path); err != nil {
		t.Errorf("a file in use was removed: %v", err)
	}
	live.Close()
	if left, _ := os.ReadDir(parent); len(left) != 0 {
		t.Errorf("left behind: %v", left)
	}
}
