package defect

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/internal/testing/overlay"
)

func TestPlant_EveryChangeMatches(t *testing.T) {
	if err := Plant(overlay.Files{}); err != nil {
		t.Fatal(err)
	}
	bugs["Stale"] = []change{{"fsm/lease.go", "renamed()", "$0"}}
	defer delete(bugs, "Stale")
	if err := Plant(overlay.Files{}); !strings.Contains(fmt.Sprint(err), `fsm/lease.go contains "renamed()" 0 times`) {
		t.Errorf("got %v, want an error about the change that matches nothing", err)
	}
}

func TestBugs_EachHasATest(t *testing.T) {
	var tests strings.Builder
	for _, dir := range []string{"jepsen", "node", "internal/app/schedule"} {
		files, _ := filepath.Glob(filepath.Join("../../..", dir, "*_test.go")) // the pattern is valid
		for _, file := range files {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			tests.Write(text)
		}
	}
	for name := range bugs {
		if !strings.Contains(tests.String(), `"`+name+`"`) {
			t.Errorf("no test plants %s", name)
		}
	}
}
