package examples_test

import (
	"go/build"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestRecipesAreShortAndImportOnePackage(t *testing.T) {
	const module = "github.com/miwnode/miwnode"
	// rooms is a complete web service, with its own server and signal handling.
	for dir, limit := range map[string]int{"outbox": 60, "migration": 60, "rooms": 130} {
		p, err := build.ImportDir(dir, 0)
		if err != nil {
			t.Fatal(err)
		}
		source, err := os.ReadFile(filepath.Join(dir, "main.go"))
		if err != nil {
			t.Fatal(err)
		}
		if lines := strings.Count(string(source), "\n"); lines > limit || len(p.GoFiles) != 1 {
			t.Errorf("%s has the files %v and %d lines in main.go, want only that file and at most %d lines", dir, p.GoFiles, lines, limit)
		}
		imports := slices.DeleteFunc(p.Imports, func(path string) bool { return !strings.Contains(path, ".") })
		if !slices.Equal(imports, []string{module}) {
			t.Errorf("%s imports %v besides the standard library, want only %s", dir, imports, module)
		}
	}
}
