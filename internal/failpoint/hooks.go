package failpoint

import (
	"time"

	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/hook/testhook"
)

// Hooks let cluster tests (packages nodetest and jepsen) control a node's internals.
// Production code never sets them. The zero value behaves like a real node, except that a node
// with hooks has no guard process.
type Hooks struct {
	// Clock gives the node a clock with its own rate and offset. nil means the system clock.
	Clock *clock.TestClock
	// Kill stops Run as kill -9 would stop the process: the node does not leave, release
	// leases or notify its peers.
	Kill <-chan struct{}
	// LogStore is called before every write to the raft log. An error that it returns is
	// treated as a disk error.
	LogStore func(entries int) error
	// Dispatch is called on raft's main goroutine when raft hands over entries to be written.
	// Raft is blocked until it returns.
	Dispatch func()
	// Version, if set, is the newest state version that the node supports. It simulates an
	// older binary.
	Version uint32
	// OldestVersion, if set, is the oldest state version at which the node serves. The versions
	// above it wait for the upgrade delay.
	OldestVersion uint32
	// SnapshotEntries, if set, is the number of entries after which a snapshot is taken, and
	// the number of entries kept after it. The threshold is checked every second.
	SnapshotEntries uint64
	// JournalBytes, if set, is the size of the write-ahead log. It must be a multiple of 4096,
	// at least 16 KiB, and the same at each start. A small log fills up within a test.
	JournalBytes int64
	// Step is called at each failpoint, on the goroutine that reaches it, and blocks that
	// goroutine. If it returns an error, the step is not taken; before a disk write, the error
	// is treated as a disk error.
	Step func(Name) error
	// BeforeClaim and BeforeBegin are called, and may block, before a holder claims a key and before it
	// begins a run.
	BeforeClaim, BeforeBegin func()
	// HeldUp replaces the node's measurement of its last pause, and Yield its wait for the CPU.
	HeldUp func() time.Duration
	Yield  func()
	// KernelBoot replaces the kernel's boot ID. If it is empty, the real ID is read.
	KernelBoot string

	//lint:ignore U1000 testhook.Attach and testhook.Of reach it through its promoted method.
	slot
}

// slot keeps the embedded field of Hooks unexported.
type slot = testhook.Slot
