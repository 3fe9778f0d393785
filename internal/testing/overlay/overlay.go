// Package overlay builds tests from edited copies of source files, through the go command's flag -overlay.
package overlay

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// An Edit changes one source file.
type Edit struct {
	File     string
	Count    int    // how often Old must occur
	Old, New string // in New, $0 stands for Old
}

// Files maps the paths of source files to the text that replaces them.
type Files map[string]string

// Apply adds edits of the files under root. It fails if a file does not contain the text of its edit.
func (f Files) Apply(root string, edits []Edit) error {
	for _, e := range edits {
		path := filepath.Join(root, e.File)
		if _, ok := f[path]; !ok {
			text, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			f[path] = string(text)
		}
		if n := strings.Count(f[path], e.Old); n != e.Count {
			return fmt.Errorf("%s contains %q %d times, want %d", e.File, e.Old, n, e.Count)
		}
		f[path] = strings.ReplaceAll(f[path], e.Old, strings.ReplaceAll(e.New, "$0", e.Old))
	}
	return nil
}

// BuildTests compiles the tests of the current directory into dir, and returns the path of the binary.
// flags are added to the go command.
func (f Files) BuildTests(dir string, flags ...string) (string, error) {
	copies := map[string]string{}
	for path, text := range f {
		copies[path] = filepath.Join(dir, fmt.Sprint(len(copies), "_", filepath.Base(path)))
		if err := os.WriteFile(copies[path], []byte(text), 0o644); err != nil {
			return "", err
		}
	}
	list, binary := filepath.Join(dir, "overlay.json"), filepath.Join(dir, "overlay.test")
	text, _ := json.Marshal(map[string]any{"Replace": copies}) // strings cannot fail
	if err := os.WriteFile(list, text, 0o644); err != nil {
		return "", err
	}
	cmd := exec.Command("go", append([]string{"test", "-c", "-overlay", list, "-o", binary}, flags...)...)
	// The binary must not depend on the caller's flags or on the path of the checkout.
	cmd.Env = append(os.Environ(), "GOFLAGS=-trimpath -gcflags=all=-dwarf=false -ldflags=-w -vet=off", "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("%w\n%s", err, out)
	}
	return binary, nil
}

// GoEnv returns a variable of the go command, such as GOROOT.
func GoEnv(name string) (string, error) {
	out, err := exec.Command("go", "env", name).Output()
	return strings.TrimSpace(string(out)), err
}

// ModuleRoot returns the directory of the module that contains the current directory.
func ModuleRoot() (string, error) {
	mod, err := GoEnv("GOMOD")
	return filepath.Dir(mod), err
}
