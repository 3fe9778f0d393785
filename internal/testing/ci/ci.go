// Package ci keeps the slowest checks out of the CI run for each change. Tests run in full unless
// MIW_TEST_TIER is "change", as it is in .ci/run without the argument "full".
package ci

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// Full reports whether every case should run.
func Full() bool { return os.Getenv("MIW_TEST_TIER") != "change" }

// ReleaseToBuild returns the commit of a release in .ci/release, in the checkout at root. The run for
// each change builds only the last release, and skips t for any other.
func ReleaseToBuild(t *testing.T, root, name string) (commit string) {
	t.Helper()
	list, err := os.ReadFile(filepath.Join(root, ".ci", "release"))
	if err != nil {
		t.Fatal(err)
	}
	fields := strings.Fields(string(list)) // a name and a commit for each release, oldest first
	i := slices.Index(fields, name)
	if i < 0 {
		t.Fatalf("release %s is not in .ci/release", name)
	}
	if last := i == len(fields)-2; !last && !Full() {
		t.Skipf("builds release %s; runs in .ci/run full", name)
	}
	commit = fields[i+1]
	if err := exec.Command("git", "-C", root, "cat-file", "-e", commit).Run(); err != nil {
		t.Skipf("needs a git clone with commit %s: %v", commit, err) // in CI, "make api" has failed by now
	}
	return commit
}
