package guard

import (
	"errors"
	"fmt"
)

// ErrUnsupported is returned by Start and KillOrphans on systems other than Linux. It also
// matches the error of Start if the kernel or an emulator cannot run a guard.
var ErrUnsupported = errors.New("guard processes need Linux 5.3 or newer, with /proc")

// ErrNoMain is returned by Start if the program did not call Main.
var ErrNoMain = errors.New("the program does not import package miwnode")

// ErrFolderInUse is returned by Start if another process's guard has locked the data
// directory.
var ErrFolderInUse = errors.New("data directory is locked by another guard")

// ErrClosed is returned by calls on a Guard after Close has been called.
var ErrClosed = errors.New("guard is closed")

// ErrNotFed is returned by Spawn if Feed was never called or the last StopAt has passed.
var ErrNotFed = errors.New("no lease allows a command to run now")

// ErrGuardDied is returned by Spawn if the guard process exited before the command started.
// The guard is restarted automatically.
var ErrGuardDied = errors.New("guard process died")

// ErrNotFound matches the error of Spawn if the command does not exist.
var ErrNotFound = errors.New("command not found")

// ErrNotExecutable matches the error of Spawn if the command exists but cannot be run.
var ErrNotExecutable = errors.New("command not executable")

// ErrRecord matches the error of Spawn if the command's record could not be written to disk.
var ErrRecord = errors.New("run could not be recorded")

// StartError is returned by Spawn if the operating system could not run the command.
type StartError struct {
	Command string
	Code    int // 126 or 127, as in a shell
	Reason  string
}

// Error returns the command and the reason.
func (e *StartError) Error() string { return fmt.Sprintf("run %q: %s", e.Command, e.Reason) }

// Is matches ErrNotFound or ErrNotExecutable.
func (e *StartError) Is(target error) bool {
	return target == ErrNotFound && e.Code == CodeNotFound || target == ErrNotExecutable && e.Code == CodeNotExecutable
}
