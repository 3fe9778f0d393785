package repotest

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// The size of the compiled packages follows their compile time, but does not depend on the
// machine's load. It jumps if a large generic type becomes reachable from a widely imported one.
func TestCompiledSize(t *testing.T) {
	if testing.Short() {
		t.Skip("compiles node")
	}
	t.Chdir(root)
	const limit = 145e6
	// The limit is for a user's build, with debug information.
	out, err := exec.Command("go", "list", "-deps", "-export", "-gcflags="+module+"/...=-dwarf=true",
		"-f", "{{with .Module}}{{if .Main}}{{$.Export}}{{end}}{{end}}", "./node").Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	var size int64
	for path := range strings.Lines(string(out)) {
		info, err := os.Stat(strings.TrimSpace(path))
		if err != nil {
			t.Fatal(err)
		}
		size += info.Size()
	}
	if size == 0 || size > limit {
		t.Errorf("node and its imports compile to %d MB, want at most %.0f; fsm/btree.go shows how to hide a generic type", size/1e6, limit/1e6)
	}
}
