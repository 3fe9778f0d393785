package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestShortened(t *testing.T) {
	const tests = "func TestA() { x.helper() }; func TestB() { other() }; func TestProcessC() { helper() }"
	for _, c := range []struct{ name, file, source, want string }{
		{"unaffected", "b_test.go", "func helper() { id.Short() }", "[] <nil>"},
		{"direct", "b_test.go", "func FuzzD() { testing.Short() }", "[FuzzD] <nil>"},
		{"recursive helpers", "b_test.go", "func (T) helper() { f() }; func f() { f(); testing.Short() }", "[TestA] <nil>"},
		{"variable", "b_test.go", "var other = testing.Short", "[TestB] <nil>"},
		{"renamed import", "b_test.go", `import std "testing"; func other() { std.Short() }`, "[TestB] <nil>"},
		{"sweep", "b_test.go", "type T struct{ sweep.Sample }; func (T) helper() {}", "[TestA] <nil>"},
		{"slow", "b_test.go", "func other() { testenv.SkipSlow(t) }; func TestMain() { testenv.Setup() }", "[TestB] <nil>"},
		{"TestMain", "b_test.go", "func TestMain() { f() }; func f() { small = testing.Short() }", "may affect any test"},
		{"library", "b.go", "func Small() bool { return testing.Short() }", "move that to a test file"},
	} {
		dir := t.TempDir()
		for file, source := range map[string]string{"a_test.go": tests, c.file: c.source} {
			if err := os.WriteFile(filepath.Join(dir, file), []byte("package p; "+source), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		if got := fmt.Sprint(shortened(dir)); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}
