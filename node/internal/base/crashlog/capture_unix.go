//go:build unix

package crashlog

import (
	"os"
	"runtime/debug"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// A process has one crash output, and Go cannot be asked for it. It does close the one that it replaces.
// So this package sets a placeholder before main runs: the read end of a pipe, to which the runtime cannot
// write. As long as that end is open, the program has set no crash output of its own.

// placeholder is the write end of that pipe. It is nil if there is none, or Capture has been called.
var placeholder atomic.Pointer[os.File]

func init() {
	if mayHaveCrashOutput() {
		return
	}
	r, w, err := os.Pipe()
	if err != nil {
		return
	}
	defer r.Close()
	if debug.SetCrashOutput(r, debug.CrashOptions{}) == nil {
		placeholder.Store(w)
	}
}

// mayHaveCrashOutput reports whether a package that was initialized earlier has opened something for
// writing, as it would have done to set a crash output.
func mayHaveCrashOutput() bool {
	const firstDescriptors = 64
	for fd := 3; fd < firstDescriptors; fd++ {
		var stat unix.Stat_t
		if unix.Fstat(fd, &stat) != nil || stat.Mode&unix.S_IFMT == 0 { // the runtime's poller has no type
			continue
		}
		flags, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0)
		mode, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
		if inherited := flags&unix.FD_CLOEXEC == 0; !inherited && mode&unix.O_ACCMODE != unix.O_RDONLY {
			return true
		}
	}
	return false
}

// Capture makes the runtime write the traceback of a crash to a new file at path, besides standard error.
// It does nothing if the program has set a crash output, or if it has been called before.
func Capture(path string) error {
	w := placeholder.Swap(nil)
	if w == nil {
		return nil
	}
	defer w.Close()
	if _, err := w.Write([]byte{0}); err != nil { // the program has replaced the placeholder
		return nil
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	return debug.SetCrashOutput(f, debug.CrashOptions{})
}
