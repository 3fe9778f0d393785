package main

import (
	"os"
	"strings"
	"testing"
)

// TestManualShowsWholeFiles checks that a reader can copy the program and its test from the page.
func TestManualShowsWholeFiles(t *testing.T) {
	page, err := os.ReadFile("../../docs/getting-started.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"main.go", "main_test.go"} {
		source, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(string(page), "\n```go\n"+string(source)+"```\n") {
			t.Errorf("docs/getting-started.md has no block that equals %s", name)
		}
	}
}
