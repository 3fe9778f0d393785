package cli

import (
	"os"
	"runtime"

	"github.com/mattn/go-isatty"
)

// AsFile returns stream as a file that a child can inherit. It returns nil, which the
// child sees as /dev/null, if stream is not a file.
func AsFile(stream any) *os.File {
	f, _ := stream.(*os.File)
	return f
}

// IsTerminal reports whether stream is a terminal.
func IsTerminal(stream any) bool {
	f := AsFile(stream)
	return f != nil && isatty.IsTerminal(f.Fd())
}

// RestrictStdout keeps other users from a file that the shell has just created for secret output. A file
// that has content, or that only its owner and group can use, keeps its mode, which was chosen for its readers.
func (a *App) RestrictStdout() {
	f := AsFile(a.Stdout)
	if f == nil || runtime.GOOS == "windows" { // a file has the permissions of its directory there
		return
	}
	info, err := f.Stat()
	if err != nil || !info.Mode().IsRegular() || info.Size() > 0 || info.Mode()&0o007 == 0 {
		return
	}
	if err := f.Chmod(info.Mode() &^ 0o077); err != nil {
		a.Note("other users may be able to read the output: %v", err)
	}
}
