// Package userpath interprets a user's path as the kernel does. Package filepath removes ".." together
// with the preceding element, which names another file if that element is a symbolic link. The working
// directory that filepath.Abs takes from $PWD can contain such links too.
package userpath

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
)

// Resolve returns a path of the same file that filepath.Join and filepath.Dir can work on. It follows the
// links before the last "..". It returns path itself if there is no "..", or if it leads nowhere.
func Resolve(path string) string {
	end := strings.LastIndex("/"+path+"/", "/../") + len("..")
	if end < len("..") || runtime.GOOS == "windows" { // Windows itself removes ".." first
		return path
	}
	dir, err := filepath.EvalSymlinks(path[:end])
	if err != nil {
		return path
	}
	return filepath.Join(dir, path[end:])
}

// Abs returns an absolute path of the same file. It stays valid if a link to the working directory changes.
func Abs(path string) (string, error) {
	if !filepath.IsAbs(path) && runtime.GOOS != "windows" {
		dir, err := os.Getwd()
		if err == nil {
			dir, err = filepath.EvalSymlinks(dir)
		}
		if err != nil {
			return "", err
		}
		path = dir + "/" + path
	}
	return filepath.Abs(Resolve(path))
}
