package failpoint

import (
	"github.com/miwnode/miwnode/internal/testhook"
	"github.com/miwnode/miwnode/node/internal/clock"
)

// Hooks are the places where tests of whole clusters (package nodetest, the
// suites of package jepsen) reach into a node. A product never sets them: the
// zero value is the real thing, but for the guard process, which a node with
// seams has not.
type Hooks struct {
	// Clock gives the node a clock of its own rate and offset; nil is the machine's.
	Clock *clock.TestClock
	// Kill ends Run as kill -9 would end the process: nothing is left,
	// released or told to anybody.
	Kill <-chan struct{}
	// LogStore sees every write to the log before the disk does; an error it
	// returns is the disk's.
	LogStore func(entries int) error
	// Dispatch is called on raft's own goroutine when it hands entries over to be
	// written: while it does not return, raft does nothing else.
	Dispatch func()
	// Version, if set, is the newest state version that the node knows: it stands
	// for an older binary.
	Version uint32
	// SnapshotEntries, if set, is after how many entries a snapshot is taken, and
	// how many entries are kept beside it; it is looked at each second.
	SnapshotEntries uint64
	// JournalBytes, if set, is the size of the journal, the same at each start: a
	// multiple of 4096 from 16 KiB on. A small one runs full within a test.
	JournalBytes int64
	// Step is told of each step by which something becomes durable or is answered,
	// on the goroutine that takes it, which goes on when it returns. With an error
	// the step is not taken: before a write to the disk it is the disk's.
	Step func(Name) error
	// KernelBoot stands in for the kernel's boot ID; empty reads it.
	KernelBoot string
	// Defects are planted bugs that a suite must catch.
	Defects Defects

	hooks testhook.Hooks
}

func init() {
	testhook.Attach = func(hooks any, h testhook.Hooks) { hooks.(*Hooks).hooks = h }
}

// Internal returns the hooks that package testhook has attached to s.
func Internal(h *Hooks) testhook.Hooks { return h.hooks }
