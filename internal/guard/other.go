//go:build !linux

package guard

import (
	"context"
	"syscall"
	"time"
)

// Main does nothing on this system.
func Main() {}

// Available returns ErrUnsupported on this system.
func Available() error { return ErrUnsupported }

// Guard is the owner's handle on its guard process.
type Guard struct{}

// Terminations returns 0.
func (*Guard) Terminations() uint64 { return 0 }

// Process is one command.
type Process struct{}

// Start returns ErrUnsupported on this system.
func Start(Config) (*Guard, error) { return nil, ErrUnsupported }

// KillOrphans returns ErrUnsupported on this system.
func KillOrphans(string, time.Duration) ([]Orphan, error) { return nil, ErrUnsupported }

// BootTime returns 0 on this system.
func BootTime() time.Duration { return 0 }

// Spawn returns ErrUnsupported on this system.
func (*Guard) Spawn(context.Context, Spec) (*Process, error) { return nil, ErrUnsupported }

// Feed returns ErrUnsupported on this system.
func (*Guard) Feed(Feed) error { return ErrUnsupported }

// Close does nothing on this system.
func (*Guard) Close(context.Context) error { return nil }

// PID returns 0 on this system.
func (*Guard) PID() int { return 0 }

// PID returns 0 on this system.
func (*Process) PID() int { return 0 }

// Done returns nil on this system.
func (*Process) Done() <-chan struct{} { return nil }

// Wait returns ErrUnsupported on this system.
func (*Process) Wait(context.Context) (Status, error) { return Status{}, ErrUnsupported }

// StoppedDescendants returns nil on this system.
func (*Process) StoppedDescendants() []string { return nil }

// CPUTime returns ErrUnsupported on this system.
func (*Process) CPUTime() (time.Duration, error) { return 0, ErrUnsupported }

// Signal returns ErrUnsupported on this system.
func (*Process) Signal(syscall.Signal) error { return ErrUnsupported }

// Stop returns ErrUnsupported on this system.
func (*Process) Stop(time.Duration) error { return ErrUnsupported }
