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
	for _, dir := range []string{"outbox", "rooms", "migration"} {
		p, err := build.ImportDir(dir, 0)
		if err != nil {
			t.Fatal(err)
		}
		source, err := os.ReadFile(filepath.Join(dir, "main.go"))
		if err != nil {
			t.Fatal(err)
		}
		if lines := strings.Count(string(source), "\n"); lines > 60 || len(p.GoFiles) != 1 {
			t.Errorf("%s has the files %v and %d lines in main.go, want only that file and at most 60 lines", dir, p.GoFiles, lines)
		}
		imports := slices.DeleteFunc(p.Imports, func(path string) bool { return !strings.Contains(path, ".") })
		if !slices.Equal(imports, []string{module}) {
			t.Errorf("%s imports %v besides the standard library, want only %s", dir, imports, module)
		}
	}
}
