package replay

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

// buildDir holds the overlay and the binary once a test has needed them.
var buildDir string

// build compiles the tests of the current directory with the overlay.
var build = sync.OnceValues(func() (string, error) {
	root, err := goEnv("GOROOT")
	if err != nil {
		return "", err
	}
	files, tag, err := delayedSources()
	if err != nil {
		return "", err
	}
	if buildDir, err = os.MkdirTemp("", "miw-replay-"); err != nil {
		return "", err
	}
	overlay, err := writeOverlay(buildDir, filepath.Join(root, "src"), edits, files)
	if err != nil {
		return "", err
	}
	path := filepath.Join(buildDir, "exact.test")
	cmd := exec.Command("go", "test", "-c", "-tags="+tag, "-overlay", overlay, "-o", path)
	// The binary must not depend on the caller's flags or on the path of the checkout.
	cmd.Env = append(os.Environ(), "GOFLAGS=-trimpath -gcflags=all=-dwarf=false -ldflags=-w -vet=off", "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("%w\n%sif the standard library does not compile, %s", err, out, adaptEdits)
	}
	return path, nil
})

func goEnv(name string) (string, error) {
	out, err := exec.Command("go", "env", name).Output()
	return strings.TrimSpace(string(out)), err
}

// binary returns the path of the test binary for exact mode.
func binary(t *testing.T) string {
	t.Helper()
	path, err := build()
	if err != nil {
		t.Fatalf("build the tests for exact mode: %v", err)
	}
	return path
}

// Cleanup removes the binary that [Run] or [Compare] built. TestMain calls it after the tests.
func Cleanup() { os.RemoveAll(buildDir) }
