package fsm

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"runtime/debug"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// MachineOptions configures a Machine. All fields are optional.
type MachineOptions struct {
	// OnHalt is called once, on raft's apply goroutine, when the Machine cannot apply an
	// entry.
	OnHalt func(error)
	// OnApplied is called for every entry after its View is published. It runs on raft's apply
	// goroutine and must not block or modify the Outcome.
	OnApplied func(*Outcome)
	// Version is the newest state version that the Machine accepts. Tests set it to imitate an
	// older binary. The default is [Version].
	Version uint32
}

// Machine adapts a State to raft.FSM. Only raft may call Apply, Snapshot and Restore, from one
// goroutine. The other methods are safe for concurrent use.
type Machine struct {
	options MachineOptions
	state   *State // owned by raft's apply goroutine
	view    atomic.Pointer[View]
	watch   watchers
	waits   waits

	haltOnce sync.Once
	halted   chan struct{}
	haltErr  error // written once, before halted is closed
}

var _ raft.FSM = (*Machine)(nil)

// NewMachine returns a machine with an empty state.
func NewMachine(o MachineOptions) *Machine {
	m := &Machine{options: o, halted: make(chan struct{})}
	m.state = NewState()
	m.view.Store(m.state.View())
	return m
}

// Apply applies one entry and returns an *Outcome. If the Machine has halted, the entry is not
// applied and Outcome.Err is set.
func (m *Machine) Apply(l *raft.Log) any {
	if err := m.Halted(); err != nil {
		return &Outcome{Revision: m.View().Revision(), Err: err}
	}
	out, err := m.apply(l)
	if err != nil {
		m.halt(fmt.Errorf("apply entry %d of term %d: %w", l.Index, l.Term, err))
		return &Outcome{Revision: m.View().Revision(), Err: m.Halted()}
	}
	m.view.Store(m.state.View())
	m.waits.reach(l.Index)
	m.watch.wake(m.state.touched, len(out.Events) > 0)
	if m.options.OnApplied != nil {
		m.options.OnApplied(out)
	}
	return out
}

func (m *Machine) apply(l *raft.Log) (out *Outcome, err error) {
	defer recoverAsError(&err)
	b, err := DecodeBatch(l.Data)
	if err == nil && m.options.Version != 0 {
		err = checkKnownVersion(m.options.Version, b)
	}
	if err != nil {
		return nil, err
	}
	if l.Index <= m.state.cluster.revision {
		return nil, fmt.Errorf("replica is already at revision %d", m.state.cluster.revision)
	}
	return m.state.Apply(l.Index, l.Term, b), nil
}

// recoverAsError turns a panic into an error. Crashing would not help: raft would replay the
// same entry at every start, and the process belongs to the embedding program. The partly
// modified state is never published.
func recoverAsError(err *error) {
	if r := recover(); r != nil {
		*err = fmt.Errorf("broken invariant: %v\n%s", r, debug.Stack())
	}
}

func (m *Machine) halt(err error) {
	m.haltOnce.Do(func() {
		m.haltErr = err
		close(m.halted)
		if m.options.OnHalt != nil {
			m.options.OnHalt(err)
		}
	})
}

// Halted returns the reason the Machine halted, or nil. A halted Machine keeps its last View
// and refuses to apply, restore or snapshot.
func (m *Machine) Halted() error {
	select {
	case <-m.halted:
		return m.haltErr
	default:
		return nil
	}
}

// Snapshot returns the current View for raft to persist, in constant time.
func (m *Machine) Snapshot() (raft.FSMSnapshot, error) {
	if err := m.Halted(); err != nil {
		return nil, fmt.Errorf("snapshot: state machine has halted: %w", err)
	}
	return persister{m.View()}, nil
}

type persister struct{ view *View }

func (p persister) Persist(sink raft.SnapshotSink) error {
	w := bufio.NewWriterSize(sink, 1<<16)
	err := p.view.Snapshot(w)
	if err == nil {
		err = w.Flush()
	}
	if err != nil {
		return fmt.Errorf("write snapshot: %w", cancelled(sink, err))
	}
	return sink.Close()
}

func cancelled(sink raft.SnapshotSink, err error) error {
	if e := sink.Cancel(); e != nil {
		return fmt.Errorf("%w (and cancel: %v)", err, e)
	}
	return err
}

func (p persister) Release() {}

// Restore replaces the state with a snapshot. On error the state is unchanged.
func (m *Machine) Restore(r io.ReadCloser) (err error) {
	defer r.Close()
	defer recoverAsError(&err)
	if err := m.Halted(); err != nil {
		return fmt.Errorf("restore: state machine has halted: %w", err)
	}
	s, err := ReadSnapshot(bufio.NewReaderSize(r, 1<<16))
	if err != nil {
		return fmt.Errorf("restore: %w", err)
	}
	if known := m.options.Version; known != 0 && s.cluster.version > known {
		return fmt.Errorf("restore: %w", &VersionError{Need: s.cluster.version, What: "snapshot is from a newer cluster", known: known})
	}
	m.state = s
	m.view.Store(s.View())
	m.waits.reach(s.cluster.revision)
	m.watch.wakeAll()
	return nil
}

// View returns the newest state.
func (m *Machine) View() *View { return m.view.Load() }

// Wait blocks until the replica has applied revision. It returns the cause of ctx if ctx is
// done first, or the error from Halted if the Machine halts.
func (m *Machine) Wait(ctx context.Context, revision uint64) error {
	reached := func() bool { return m.View().Revision() >= revision }
	if reached() {
		return nil
	}
	if err := m.waits.wait(ctx, revision, reached, m.halted); err != nil {
		return err
	}
	if reached() {
		return nil
	}
	return m.Halted()
}

// Watch returns a channel with a buffer of one that receives a value whenever one of the
// topics changes. Read the View once after calling Watch and again after each value. Restore
// wakes every watcher. stop ends the watch and may be called more than once.
func (m *Machine) Watch(topics ...string) (wake <-chan struct{}, stop func()) {
	return m.watch.watch(topics)
}
