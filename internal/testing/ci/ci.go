// Package ci keeps the slowest checks out of the CI run for each change. Tests run in full unless
// MIW_TEST_TIER is "change", as it is in .ci/run without the argument "full".
package ci

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// Full reports whether every case should run.
func Full() bool { return os.Getenv("MIW_TEST_TIER") != "change" }

// ExportRelease writes the source of the release in .ci/release to dir. It skips t if the checkout at
// root lacks that release.
func ExportRelease(t testing.TB, root, dir string) {
	t.Helper()
	line, err := os.ReadFile(filepath.Join(root, ".ci", "release"))
	if err != nil {
		t.Fatal(err)
	}
	_, commit, _ := strings.Cut(strings.TrimSpace(string(line)), " ")
	if err := exec.Command("git", "-C", root, "cat-file", "-e", commit).Run(); err != nil {
		t.Skipf("needs a git clone with commit %s: %v", commit, err) // in CI, "make api" has failed by now
	}
	if out, err := exec.CommandContext(t.Context(), filepath.Join(root, ".ci", "export-release"), dir).CombinedOutput(); err != nil {
		t.Fatalf("export the release: %v\n%s", err, out)
	}
}
