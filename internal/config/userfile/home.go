package userfile

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/miwnode/miwnode/internal/base/userpath"
)

// ExpandHome replaces a leading ~ in path with the home directory. No shell does that for
// --flag=~/x, a variable in a unit file or a configuration file.
//
// If the path exists under a directory that is literally named ~, it may hold a node's data.
// ExpandHome then returns it unchanged, with a note for the user.
func ExpandHome(path string, lookupEnv func(string) (string, bool)) (expanded, note string, err error) {
	if path == "" || path[0] != '~' || len(path) > 1 && !os.IsPathSeparator(path[1]) {
		return path, "", nil
	}
	variable := "HOME"
	if runtime.GOOS == "windows" {
		variable = "USERPROFILE"
	}
	home, _ := lookupEnv(variable)
	expanded = filepath.FromSlash(cmp.Or(strings.TrimSuffix(home, "/")+path[1:], "/")) // Join would remove ".."
	if dir, err := os.Stat("~"); err == nil && dir.IsDir() {
		_, err := os.Lstat(path)
		if !errors.Is(err, fs.ErrNotExist) && (home == "" || !isEmptyDir(path) || isEmptyDir(expanded)) {
			abs, _ := userpath.Abs(path)
			return path, fmt.Sprintf("using %s, which exists, and not the home directory: write the absolute path", abs), nil
		}
	}
	if home == "" {
		return path, "", fmt.Errorf("%s is not set, so ~ has no meaning: write the absolute path", variable)
	}
	return expanded, "", nil
}

// isEmptyDir reports whether path is a directory without entries, or does not exist.
func isEmptyDir(path string) bool {
	entries, err := os.ReadDir(path)
	return len(entries) == 0 && (err == nil || errors.Is(err, fs.ErrNotExist))
}
