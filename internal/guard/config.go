package guard

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/internal/base/asynclog"
)

// Defaults of Config.
const (
	DefaultStopBudget      = time.Second
	DefaultLeftoverTimeout = 5 * time.Second
)

// Shell exit codes.
const (
	CodeNotExecutable = 126
	CodeNotFound      = 127
	codeSignal        = 128
)

// Config configures a guard. The zero value describes a guard without a data directory.
type Config struct {
	// Dir is the node's data directory, where the guard keeps the files guard.lock and runs.
	// If it is empty, nothing is recorded and a later start cannot find leftover commands;
	// this suits a process that never restarts.
	Dir string
	// StopBudget is the default for Spec.StopBudget. Defaults to one second.
	StopBudget time.Duration
	// LeftoverTimeout bounds how long Start waits for processes left by an earlier guard of
	// Dir. Defaults to five seconds.
	LeftoverTimeout time.Duration
	// Logger receives the guard's log while its owner is alive. Nil discards it. Records are
	// dropped if the handler blocks or fails.
	Logger *slog.Logger
	// Stderr receives the guard's log after its owner has died. The guard uses Logger's level,
	// and writes JSON if Logger has a *slog.JSONHandler and text otherwise. Without a Logger
	// it writes warnings and errors. Nil means os.Stderr.
	Stderr *os.File
	// Inherit makes a command behave like a direct child of this process, for programs that wrap
	// one command at a time. The command also inherits the open descriptors without close-on-exec,
	// an ignored SIGHUP or SIGINT, and the controlling terminal, and /bin/sh runs it if it is a
	// script without #!. While it runs on a terminal, this process catches SIGTSTP, SIGTTIN, SIGTTOU
	// and SIGWINCH, and is suspended and resumed with the command. Inherit excludes Dir.
	Inherit bool

	_ struct{}
}

func (c Config) withDefaults() Config {
	c.StopBudget = cmp.Or(c.StopBudget, DefaultStopBudget)
	c.LeftoverTimeout = cmp.Or(c.LeftoverTimeout, DefaultLeftoverTimeout)
	c.Stderr = cmp.Or(c.Stderr, os.Stderr)
	c.Logger = asynclog.Wrap(c.Logger)
	return c
}

// Validate reports every invalid field.
func (c Config) Validate() error {
	var errs []error
	if c.StopBudget < 0 {
		errs = append(errs, fmt.Errorf("StopBudget: %v is negative; 0 means %v", c.StopBudget, DefaultStopBudget))
	}
	if c.LeftoverTimeout < 0 {
		errs = append(errs, fmt.Errorf("LeftoverTimeout: %v is negative; 0 means %v", c.LeftoverTimeout, DefaultLeftoverTimeout))
	}
	if c.Inherit && c.Dir != "" {
		errs = append(errs, errors.New("the fields Inherit and Dir cannot both be set"))
	}
	return errors.Join(errs...)
}

// Spec is a command to run.
type Spec struct {
	// Argv is the command and its arguments. A name without a slash is looked up in the PATH of Env,
	// or in /bin and /usr/bin if there is none.
	Argv []string
	// Env is the complete environment, as KEY=VALUE. Nil means this process's environment,
	// without systemd's NOTIFY_SOCKET. Of several values for a key, the last is used. The guard
	// adds MIW_RUN, which identifies the command and its descendants.
	Env []string
	// Dir is the working directory. Empty means that of this process, which is also the base of
	// a relative path. If that has been deleted, its place is taken by the directory that now has
	// the path it had at Start, or else by the subdirectory workdir of Config.Dir.
	Dir string
	// Stdin, Stdout and Stderr are the command's standard streams. Nil means /dev/null. The
	// caller keeps its files and may close them once Spawn has returned. As with os/exec, a
	// pipe from os.Pipe is put into blocking mode.
	Stdin, Stdout, Stderr *os.File
	// Key and Token identify the lease that the command runs under. They appear in the record
	// and in logs.
	Key   string
	Token uint64
	// StopBudget is the time between SIGTERM and SIGKILL for processes that remain when the
	// command exits by itself. It is also the default budget of Process.Stop. Zero means
	// Config.StopBudget.
	StopBudget time.Duration
	// Linger is how long descendants may keep running after the command has exited by itself,
	// before they are stopped. It does not apply if a signal terminated the command.
	Linger time.Duration
	// LingerAfterTerm replaces Linger once Process.Signal has sent SIGTERM, and counts from that
	// signal. It lets a program finish its shutdown after the script that started it has exited.
	// If it is negative, descendants may run until Process.Stop is called. Neither setting
	// extends the deadlines of a Feed.
	LingerAfterTerm time.Duration

	_ struct{}
}

func (s Spec) validate() error {
	if len(s.Argv) == 0 || s.Argv[0] == "" {
		return errors.New("guard: Argv: no command given")
	}
	for _, list := range [][]string{s.Argv, s.Env, {s.Dir}} {
		for _, v := range list {
			if strings.IndexByte(v, 0) >= 0 {
				return fmt.Errorf("guard: %q contains a NUL byte", v)
			}
		}
	}
	if s.StopBudget < 0 {
		return fmt.Errorf("guard: StopBudget: %v is negative", s.StopBudget)
	}
	if s.Linger < 0 {
		return fmt.Errorf("guard: Linger: %v is negative", s.Linger)
	}
	return nil
}

// Feed sets the deadlines of the commands and the session to close if the node dies. Each Feed
// replaces the previous one.
type Feed struct {
	// StopAt and KillAt are times on CLOCK_BOOTTIME (see BootTime). At StopAt all commands get
	// SIGTERM and no new ones start; at KillAt they get SIGKILL. A later Feed does not save a
	// command that is already stopping. A Feed made after the previous StopAt applies to new
	// commands only.
	StopAt, KillAt time.Duration
	// Session is closed when the node dies. It may be nil.
	Session *Session

	_ struct{}
}

func (f Feed) validate() error {
	if f.StopAt <= 0 || f.KillAt < f.StopAt {
		return fmt.Errorf("guard: StopAt %v and KillAt %v: want 0 < StopAt <= KillAt", f.StopAt, f.KillAt)
	}
	if f.Session != nil {
		return f.Session.validate()
	}
	return nil
}

// Reason is the reason why a command exited.
type Reason string

// Values of Reason.
const (
	ReasonExited    Reason = "exited"     // the command exited by itself
	ReasonStopped   Reason = "stopped"    // Stop or Close was called
	ReasonDeadline  Reason = "deadline"   // StopAt passed without a new Feed
	ReasonGuardDied Reason = "guard_died" // the guard process exited, and the node killed the command
)

// Status describes how a command exited, after all its processes are gone.
type Status struct {
	Code   int            `json:"code"`             // exit code; -1 if a signal terminated the command
	Signal syscall.Signal `json:"signal,omitempty"` // terminating signal; 0 if none
	Reason Reason         `json:"reason"`
	Killed bool           `json:"killed,omitempty"` // at least one process needed SIGKILL
}

// ExitCode returns the shell exit code: the command's own, or 128+n if signal n terminated it.
func (s Status) ExitCode() int {
	if s.Signal != 0 {
		return codeSignal + int(s.Signal)
	}
	return s.Code
}

// String returns the reason and the exit code or signal.
func (s Status) String() string {
	if s.Signal != 0 {
		return fmt.Sprintf("%s, signal %d (%s)", s.Reason, int(s.Signal), s.Signal)
	}
	return fmt.Sprintf("%s, code %d", s.Reason, s.Code)
}

// ExitCode returns the shell exit code for an error of Spawn: 126 or 127 if the command cannot
// be run, 1 for any other error, and 0 for nil.
func ExitCode(err error) int {
	if err == nil {
		return 0
	}
	if e, ok := errors.AsType[*StartError](err); ok {
		return e.Code
	}
	return 1
}

// Orphan is a process from an earlier start that KillOrphans could not kill or cannot prove
// dead.
type Orphan struct {
	PID    int    // 0 for a process group, or for a guard in another pid namespace
	PGID   int    // process group, as recorded
	Key    string // key of its lease, if recorded
	Token  uint64
	Reason string // human-readable
}

// String returns the process and the reason.
func (l Orphan) String() string {
	switch {
	case l.Key != "":
		return fmt.Sprintf("command of %q (group %d): %s", l.Key, l.PGID, l.Reason)
	case l.PID != 0:
		return fmt.Sprintf("process %d: %s", l.PID, l.Reason)
	}
	return l.Reason
}
