// Package defect plants bugs in the product, so that tests can show that their checks catch them.
//
// The bugs are edits of the source, listed in bugs.go, and no ordinary binary contains them. A test
// builds its package once more with all of them, and starts that binary for each bug. The flag -defect
// selects the bug of a process.
package defect

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/miwnode/miwnode/internal/testing/overlay"
)

var (
	selected  = flag.String("defect", "", "plant this bug; see package defect")
	suspended atomic.Bool
	// planted is true in a binary that contains the bugs.
	planted = false
)

// Selected returns the value of the flag -defect.
func Selected() string { return *selected }

// Exists reports whether this package has a bug of that name.
func Exists(name string) bool { return bugs[name] != nil }

// On reports whether the named bug is in effect. The edited source calls it.
func On(name string) bool { return name == *selected && !suspended.Load() }

// Without calls f while no bug is in effect.
func Without(f func()) {
	if planted { // in any other binary, tests run in parallel
		suspended.Store(true)
		defer suspended.Store(false)
	}
	f()
}

// Delegate runs t in a process that has the named bug, and then returns true. In that process it returns
// false, and the test continues.
func Delegate(t *testing.T, name string) bool {
	t.Helper()
	if !Exists(name) {
		t.Fatalf("there is no bug named %q in internal/testing/defect/bugs.go", name)
	}
	if planted && name == *selected {
		return false
	}
	var args []string
	flag.Visit(func(f *flag.Flag) {
		if !strings.HasPrefix(f.Name, "test.") {
			args = append(args, "-"+f.Name+"="+f.Value.String())
		}
	})
	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^") + "$"
	out, err := exec.CommandContext(t.Context(), Binary(t), append(args, "-defect="+name, "-test.v", "-test.run="+pattern)...).CombinedOutput()
	t.Logf("output with the bug %s:\n%s", name, out)
	if err != nil || !strings.Contains(string(out), "--- PASS: "+t.Name()+" ") {
		t.Errorf("the test has not passed in the process with the bug: %v", err)
	}
	return true
}

// Plant adds the edits of all bugs to files.
func Plant(files overlay.Files) error {
	root, err := overlay.ModuleRoot()
	if err != nil {
		return err
	}
	edits := []overlay.Edit{{File: "internal/testing/defect/defect.go", Count: 1, Old: "\tplanted = false\n", New: "\tplanted = true\n"}}
	imports := map[string]bool{}
	for _, name := range slices.Sorted(maps.Keys(bugs)) { // the same text keeps the build cache valid
		for _, c := range bugs[name] {
			edits = append(edits, overlay.Edit{File: c.file, Count: 1, Old: c.old, New: strings.ReplaceAll(c.new, "$on", fmt.Sprintf("_defect.On(%q)", name))})
			if strings.Contains(c.new, "$on") && !imports[c.file] {
				imports[c.file] = true
				clause := "package " + path.Base(path.Dir("miwnode/"+c.file)) + "\n\nimport"
				edits = append(edits, overlay.Edit{File: c.file, Count: 1, Old: clause, New: `$0 _defect "github.com/miwnode/miwnode/internal/testing/defect"; import`})
			}
		}
	}
	if err := files.Apply(root, edits); err != nil {
		return fmt.Errorf("%w; update internal/testing/defect/bugs.go", err)
	}
	return nil
}

// buildDir holds the overlay and the binary once a test has needed them.
var buildDir string

var build = sync.OnceValues(func() (_ string, err error) {
	files := overlay.Files{}
	if err := Plant(files); err != nil {
		return "", err
	}
	if buildDir, err = os.MkdirTemp("", "miw-defect-"); err != nil {
		return "", err
	}
	return files.BuildTests(buildDir)
})

// Binary returns the path of a test binary of the current package that contains the bugs.
func Binary(t *testing.T) string {
	t.Helper()
	binary, err := build()
	if err != nil {
		t.Fatalf("build the tests with the planted bugs: %v", err)
	}
	return binary
}

// Cleanup removes the binary that [Delegate] or [Binary] built. TestMain calls it after the tests.
func Cleanup() { os.RemoveAll(buildDir) }
