package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"github.com/miwnode/miwnode/internal/testing/ci"
)

// releaseBuild holds the source and the binary of the last release, once a test has asked for it.
var releaseBuild struct {
	sync.Mutex
	dir string
}

// buildRelease builds the last release, once for all tests, and returns the binary's path. The
// source is in the same directory.
func buildRelease(t testing.TB) string {
	t.Helper()
	releaseBuild.Lock()
	defer releaseBuild.Unlock()
	if releaseBuild.dir == "" {
		var err error
		if releaseBuild.dir, err = os.MkdirTemp("", "miw-release-"); err != nil {
			t.Fatal(err)
		}
	}
	dir := releaseBuild.dir
	binary := filepath.Join(dir, "miwnode")
	if _, err := os.Stat(binary); err != nil {
		ci.ExportRelease(t, "../..", dir)
		runTool(t, "go", "build", "-C", dir, "-buildvcs=false", "-o", binary, "./cmd/miwnode")
	}
	return binary
}

func runTool(t testing.TB, name string, args ...string) {
	t.Helper()
	if out, err := exec.CommandContext(t.Context(), name, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s %v: %v\n%s", name, args, err, out)
	}
}

// removingReleases runs the tests, and then removes what buildRelease has built.
type removingReleases struct{ *testing.M }

func (m removingReleases) Run() int {
	defer func() { os.RemoveAll(releaseBuild.dir) }()
	return m.M.Run()
}
