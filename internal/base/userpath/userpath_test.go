//go:build unix

package userpath_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/miwnode/miwnode/internal/base/userpath"
)

func TestSameFileAsTheKernel(t *testing.T) {
	root := t.TempDir()
	err := errors.Join(os.MkdirAll(root+"/releases/1/sub", 0o700), os.Symlink("releases/1", root+"/current"), os.Symlink("sub", root+"/releases/1/a..b"))
	for _, dir := range []string{"", "/releases", "/releases/1", "/releases/1/sub"} {
		err = errors.Join(err, os.WriteFile(root+dir+"/f", []byte(dir), 0o600))
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Chdir(root + "/current") // sets $PWD
	for _, dir := range []string{".", "..", "../", "./..", "../..", "../../current/..", "sub/../..", "a..b", "a..b/..", "..//1", root + "/current/..", root + "/current/../1/sub"} {
		want, err := os.ReadFile(dir + "/f")
		abs, absErr := userpath.Abs(dir)
		if err := errors.Join(err, absErr); err != nil || !filepath.IsAbs(abs) {
			t.Fatalf("%s: got %q, %v", dir, abs, err)
		}
		for _, resolved := range []string{userpath.Resolve(dir), abs} {
			if got, err := os.ReadFile(filepath.Join(resolved, "f")); err != nil || string(got) != string(want) {
				t.Errorf("%s became %s, which is %q and not %q: %v", dir, resolved, got, want, err)
			}
		}
	}
	for _, path := range []string{"", "miw-data", "./a//b/", "missing/../a", "https://example.com/a/../b"} {
		if got := userpath.Resolve(path); got != path {
			t.Errorf("%q became %q", path, got)
		}
	}
}
