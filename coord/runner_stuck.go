package coord

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"runtime"
	"strings"
	"time"
)

// ExitCode is the process's exit code under PolicyExit. It is EX_TEMPFAIL: a supervisor may
// restart the process.
const ExitCode = 75

// Policy determines what happens to work that does not return in time.
type Policy uint8

// Policies.
const (
	// PolicyDefault means PolicyHold while the lease is held, and PolicyExit for a run that
	// has stalled or whose lease is lost.
	PolicyDefault Policy = iota
	// PolicyHold keeps the session alive and waits indefinitely for the work, which starts
	// nowhere else meanwhile. It applies only while the lease is held.
	PolicyHold
	// PolicyExit exits the process with ExitCode, the only way to stop a goroutine.
	PolicyExit
	// PolicyReport reports the stuck work and leaves it running. It applies only when the
	// lease is lost. It gives up mutual exclusion: another instance gets the key while the
	// stuck run continues, and only fencing tokens protect the data that both write.
	PolicyReport
)

func (p Policy) String() string {
	switch p {
	case PolicyDefault:
		return "default"
	case PolicyHold:
		return "hold"
	case PolicyExit:
		return "exit"
	case PolicyReport:
		return "report"
	}
	return fmt.Sprintf("policy_%d", uint8(p))
}

// StuckConfig configures what happens to work that does not return in time. Under every
// policy, stuck work is reported with its stack and age to the log, to Hooks.Stuck and to the
// node.
type StuckConfig struct {
	// WhileHeld applies to work that was asked to stop while its lease is held (drain,
	// shutdown or transfer) and has not returned within the kill timeout. It is PolicyHold
	// (the default) or PolicyExit.
	//
	// It also applies to a stalled run that has not returned within the stop budget. There the
	// default is PolicyExit, so that the work can move; set PolicyHold to keep the process.
	WhileHeld Policy
	// WhenLost applies to work that has not returned by the time another process may get its
	// lease: T - M after the last confirmed keep-alive was sent. It is PolicyExit (the
	// default) or PolicyReport. If the whole process was paused for over two stop budgets, as at a
	// breakpoint, the work first gets one stop budget. A lack of CPU does not postpone the exit.
	//
	// The workers of execrt.Default and wasmrt.Default are ended by force, and only reported.
	WhenLost Policy
	// Exit exits the process. The default prints the reason to standard error and calls
	// os.Exit. If the Cluster has a method Exit(code int), as a fake with a simulated process
	// does, the default is that method.
	Exit func(code int)

	// whenStalled is WhileHeld with the default of a stalled run.
	whenStalled Policy
	// whenLostExternal is WhenLost with the default of a command or a module.
	whenLostExternal Policy
	// stderr receives the reason for the exit. It is nil unless Exit is os.Exit.
	stderr io.Writer
}

// Validate returns all errors in s, joined.
func (s StuckConfig) Validate() error {
	var errs []error
	switch s.WhileHeld {
	case PolicyDefault, PolicyHold, PolicyExit:
	default:
		errs = append(errs, fmt.Errorf("Stuck.WhileHeld is %v: it must be %v or %v (both report stuck work)", s.WhileHeld, PolicyHold, PolicyExit))
	}
	switch s.WhenLost {
	case PolicyDefault, PolicyExit, PolicyReport:
	default:
		errs = append(errs, fmt.Errorf("Stuck.WhenLost is %v: it must be %v or %v (a lost session cannot be held)", s.WhenLost, PolicyExit, PolicyReport))
	}
	return errors.Join(errs...)
}

func (s StuckConfig) withDefaults(c Cluster, whenLost Policy) StuckConfig {
	s.whenStalled = cmp.Or(s.whenStalled, s.WhileHeld, PolicyExit)
	s.whenLostExternal = cmp.Or(s.whenLostExternal, s.WhenLost, PolicyReport)
	if s.WhileHeld == PolicyDefault {
		s.WhileHeld = PolicyHold
	}
	if s.WhenLost == PolicyDefault {
		s.WhenLost = whenLost
	}
	if s.Exit == nil {
		s.Exit, s.stderr = os.Exit, os.Stderr
		if exit := c.SimulatedExit(); exit != nil {
			s.Exit, s.stderr = exit, nil
		}
	}
	return s
}

// StuckRun describes work that did not return in time.
type StuckRun struct {
	Key   string
	Token uint64
	Cause error         // why it must stop
	Age   time.Duration // time since it was asked to stop
	Stack string        // where it is blocked
	Lost  bool          // the lease is lost; another process may hold it
	// HeldUp is how long the whole process was paused just before (stopped, suspended or
	// starved), during which the work could not return. It is 0 if there was no pause or that
	// is unknown.
	HeldUp time.Duration
}

// exitMessage returns the line printed before the process exits because of r.
func (r StuckRun) exitMessage() string {
	before := ""
	if r.HeldUp > 0 {
		before = fmt.Sprintf("; the process had been stopped or starved for %v before", r.HeldUp)
	}
	lost := ""
	if r.Lost { // Cause may be an earlier reason, which alone would not end the process
		lost = "; its lease was revoked or lost, so another process may start the work"
	}
	return fmt.Sprintf("exiting with code %d: the work of %q (token %d) did not return within %v of being asked to stop (%v), and cannot be stopped any other way%s%s",
		ExitCode, r.Key, r.Token, r.Age, r.Cause, lost, before)
}

// attrs returns the log attributes of r.
func (r StuckRun) attrs() []slog.Attr {
	all := []slog.Attr{slog.Uint64("token", r.Token), slog.Any("cause", r.Cause), slog.Duration("age", r.Age)}
	if r.HeldUp > 0 {
		all = append(all, slog.Duration("held_up", r.HeldUp))
	}
	return all
}

// callers formats the stack of an Acquire call.
func callers(pcs []uintptr) string {
	var b strings.Builder
	b.WriteString("held by a lease of coord.Acquire, acquired at\n")
	for frames := runtime.CallersFrames(pcs); ; {
		f, more := frames.Next()
		fmt.Fprintf(&b, "%s\n\t%s:%d\n", f.Function, f.File, f.Line)
		if !more {
			return strings.TrimSpace(b.String())
		}
	}
}
