package datadir

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/hook/testhook"
)

const (
	// blockedWriteFactor is how many times longer than a slow write a blocked one takes.
	blockedWriteFactor = 3
	// SlowWriteMemory is how long a slow write stays among the warnings.
	SlowWriteMemory = time.Minute
	// minFreeBytes is the free space below which writes pause. It leaves room for the writes
	// in flight.
	minFreeBytes = 8 << 20
	// lowFreeBytes is the free space below which a disk that is 80% full causes a warning.
	lowFreeBytes = 1 << 30
	// DiskPollInterval is how often a disk with a problem is checked.
	DiskPollInterval = 100 * time.Millisecond
)

// DiskState is the condition of the data directory's disk at one moment.
type DiskState struct {
	slowAfter   time.Duration // a write that takes this long is slow
	Pending     time.Duration // age of the oldest unfinished write
	lastSlow    time.Duration // duration of the last slow write, if it was recent
	Free, Total uint64        // bytes; both 0 if unknown
}

func (s DiskState) full() bool { return s.Free < min(minFreeBytes, s.Total/10) }

// Blocked reports whether a write has been pending for several times as long as a slow one.
func (s DiskState) Blocked() bool { return s.Pending >= blockedWriteFactor*s.slowAfter }

// Slow reports whether a write is overdue, or would have to wait for space.
func (s DiskState) Slow() bool { return s.Pending >= s.slowAfter || s.full() }

// WriteErr returns the reason why the node cannot write, or nil.
func (s DiskState) WriteErr() error {
	switch {
	case s.full():
		return fmt.Errorf("disk is full (%d KiB free): writes resume when space is freed on the data directory's file system", s.Free>>10)
	case s.Blocked():
		return fmt.Errorf("raft log write is blocked (%v so far): check the disk of the data directory", s.Pending.Round(DiskPollInterval))
	}
	return nil
}

// Warnings returns messages about a slow or nearly full disk.
func (s DiskState) Warnings() []string {
	var all []string
	if took := max(s.Pending, s.lastSlow); took >= s.slowAfter/2 {
		all = append(all, fmt.Sprintf("disk is slow: a raft log write took %v", took.Round(time.Millisecond)))
	}
	if s.Free < min(lowFreeBytes, s.Total/5) {
		all = append(all, fmt.Sprintf("disk space is low: %d of %d MiB free on the data directory's file system", s.Free>>20, s.Total>>20))
	}
	return all
}

// DiskMonitor times the node's writes, and pauses them while the disk is full. A failed write
// stops the node, because it leaves the files in an unknown state, but a write that has not
// started can safely wait.
type DiskMonitor struct {
	slowAfter time.Duration
	space     func() (free, total uint64)
	Overdue   syncutil.Broadcast // signaled when a write is slow or waits for space
	// SchedulingDelay returns how long goroutines wait for a CPU, as a writer does after each
	// system call. That time is not the disk's.
	SchedulingDelay func() time.Duration

	mu          sync.Mutex
	running     context.Context // writes wait for space until it is done; nil during startup
	writes      []time.Time     // start times of the unfinished writes, in order
	lastSlow    time.Duration
	lastSlowAt  time.Time
	free, total uint64
}

// NewDiskMonitor returns a monitor for dir. A write that takes slowAfter counts as slow.
func NewDiskMonitor(dir string, slowAfter time.Duration, hooks *failpoint.Hooks) *DiskMonitor {
	m := &DiskMonitor{slowAfter: slowAfter, space: testhook.Of(hooks).DiskSpace, SchedulingDelay: func() time.Duration { return 0 }}
	if m.space == nil {
		m.space = func() (free, total uint64) { return diskSpace(dir) }
	}
	return m
}

// slowLimit returns the duration from which a write is slow.
func (m *DiskMonitor) slowLimit() time.Duration { return max(m.slowAfter, 8*m.SchedulingDelay()) }

// State returns the last known state. It does not access the disk.
func (m *DiskMonitor) State() DiskState {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := DiskState{slowAfter: m.slowLimit(), Free: m.free, Total: m.total}
	if len(m.writes) > 0 {
		s.Pending = time.Since(m.writes[0])
	}
	if time.Since(m.lastSlowAt) < SlowWriteMemory {
		s.lastSlow = m.lastSlow
	}
	return s
}

// awaitSpace measures the free space, and waits while there is too little. Like Track, it
// accepts a nil monitor.
func (m *DiskMonitor) awaitSpace() {
	for m != nil {
		free, total := m.space()
		m.mu.Lock()
		m.free, m.total = free, total
		running := m.running
		m.mu.Unlock()
		if running == nil || !m.State().full() {
			return
		}
		m.Overdue.Send()
		if syncutil.Sleep(running, DiskPollInterval) != nil {
			return
		}
	}
}

// Track runs and times a write that raft waits for, after waiting for free space. A nil
// monitor only runs the write.
func (m *DiskMonitor) Track(write func() error) error {
	if m == nil {
		return write()
	}
	m.mu.Lock()
	start := time.Now()
	m.writes = append(m.writes, start)
	m.mu.Unlock()
	overdue := time.AfterFunc(m.slowAfter/2, m.Overdue.Send)
	defer func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		i := slices.Index(m.writes, start)
		m.writes = slices.Delete(m.writes, i, i+1)
		if !overdue.Stop() && time.Since(start) >= m.slowLimit()/2 {
			m.lastSlow, m.lastSlowAt = time.Since(start), time.Now()
		}
	}()
	m.awaitSpace()
	return write()
}

// Run keeps the free space up to date while nothing is written.
func (m *DiskMonitor) Run(ctx context.Context) error {
	m.mu.Lock()
	m.running = ctx
	m.mu.Unlock()
	for {
		m.awaitSpace()
		if syncutil.Sleep(ctx, CheckInterval) != nil {
			return nil
		}
	}
}
