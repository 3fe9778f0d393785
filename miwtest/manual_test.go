package miwtest_test

import (
	"os"
	"strings"
	"testing"
)

// TestManualExample checks that the test shown in docs/testing.md is copied from one that runs.
func TestManualExample(t *testing.T) {
	page, err := os.ReadFile("../docs/testing.md")
	if err != nil {
		t.Fatal(err)
	}
	example, err := os.ReadFile("../examples/schedule/main_test.go")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "\n## Test your own code\n")
	_, block, _ := strings.Cut(section, "\n```go\n")
	block, _, ok := strings.Cut(block, "\n```\n")
	if !ok || !strings.Contains(string(example), block) {
		t.Errorf("docs/testing.md has a block that is not in examples/schedule/main_test.go:\n%s", block)
	}
}
