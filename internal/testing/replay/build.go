package replay

import (
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/miwnode/miwnode/internal/testing/defect"
	"github.com/miwnode/miwnode/internal/testing/overlay"
)

// buildDir holds the overlay and the binary once a test has needed them.
var buildDir string

// build compiles the tests of the current directory with the overlay.
var build = sync.OnceValues(func() (string, error) {
	root, err := overlay.GoEnv("GOROOT")
	if err != nil {
		return "", err
	}
	files, tag, err := delayedSources()
	if err == nil && defect.Exists(defect.Selected()) {
		err = defect.Plant(files)
	}
	if err == nil {
		err = editRuntime(files, filepath.Join(root, "src"), edits)
	}
	if err == nil {
		buildDir, err = os.MkdirTemp("", "miw-replay-")
	}
	if err != nil {
		return "", err
	}
	path, err := files.BuildTests(buildDir, "-tags="+tag)
	if err != nil {
		return "", fmt.Errorf("%wif the standard library does not compile, %s", err, adaptEdits)
	}
	return path, nil
})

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
