package userfile

import (
	"os"
	"path/filepath"
	"testing"
)

func TestExpandHome(t *testing.T) {
	t.Chdir(t.TempDir())
	home := "home"
	check := func(path, want string, wantNote bool) {
		t.Helper()
		got, note, err := ExpandHome(path, func(string) (string, bool) { return home, true })
		if err != nil {
			got = "error"
		}
		if filepath.ToSlash(got) != want || (note != "") != wantNote {
			t.Errorf("%q: got %q, note %q, %v; want %q", path, got, note, err, want)
		}
	}
	mkdir := func(path string) {
		if err := os.MkdirAll(path, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	for _, path := range []string{"", "a/~/b", "./~/miw", "~other/miw"} {
		check(path, path, false)
	}
	check("~", "home", false)
	check("~/miw", "home/miw", false)
	mkdir("~/other")
	check("~/miw", "home/miw", false)
	mkdir("~/miw") // such as a volume that is still empty
	check("~/miw", "~/miw", true)
	mkdir("home/miw/snapshots")
	check("~/miw", "home/miw", false)
	mkdir("~/miw/snapshots")
	check("~/miw", "~/miw", true)
	home = ""
	check("~/miw", "~/miw", true)
	check("~/new", "error", false)
}
