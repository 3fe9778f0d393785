package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/miwnode/miwnode/internal/testing/ci"
)

// releaseBuilds holds the source and the binary of each release that a test has asked for.
var releaseBuilds struct {
	sync.Mutex
	dir string
}

// releaseCommits maps the name of each release in .ci/release to its commit.
func releaseCommits(t *testing.T) map[string]string {
	t.Helper()
	list, err := os.ReadFile("../../.ci/release")
	if err != nil {
		t.Fatal(err)
	}
	commits := map[string]string{}
	for line := range strings.Lines(string(list)) {
		name, commit, _ := strings.Cut(strings.TrimSpace(line), " ")
		commits[name] = commit
	}
	return commits
}

// buildRelease builds a release, once for all tests, and returns the binary's path. The
// source is in the same directory.
func buildRelease(t *testing.T, name string) string {
	t.Helper()
	commit := ci.ReleaseToBuild(t, "../..", name)
	releaseBuilds.Lock()
	defer releaseBuilds.Unlock()
	if releaseBuilds.dir == "" {
		var err error
		if releaseBuilds.dir, err = os.MkdirTemp("", "miw-releases-"); err != nil {
			t.Fatal(err)
		}
	}
	dir := filepath.Join(releaseBuilds.dir, name)
	archive, binary := dir+".tar", filepath.Join(dir, "miwnode")
	if _, err := os.Stat(binary); err != nil {
		runTool(t, "git", "-C", "../..", "archive", "--prefix", name+"/", "-o", archive, commit)
		runTool(t, "tar", "-xf", archive, "-C", releaseBuilds.dir)
		runTool(t, "go", "build", "-C", dir, "-buildvcs=false", "-o", binary, "./cmd/miwnode")
	}
	return binary
}

func runTool(t *testing.T, name string, args ...string) {
	t.Helper()
	if out, err := exec.CommandContext(t.Context(), name, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s %v: %v\n%s", name, args, err, out)
	}
}

// removingReleases runs the tests, and then removes what buildRelease has built.
type removingReleases struct{ *testing.M }

func (m removingReleases) Run() int {
	defer func() { os.RemoveAll(releaseBuilds.dir) }()
	return m.M.Run()
}
