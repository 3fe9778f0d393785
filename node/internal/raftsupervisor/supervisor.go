package raftsupervisor

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/syncutil"
	"github.com/miwnode/miwnode/node/internal/checksum"
	"github.com/miwnode/miwnode/node/internal/consensus"
	"github.com/miwnode/miwnode/node/internal/datadir"
	"github.com/miwnode/miwnode/node/internal/failpoint"
	"github.com/miwnode/miwnode/node/internal/logging"
	"github.com/miwnode/miwnode/node/internal/raftstore"
	"github.com/miwnode/miwnode/node/internal/rafttransport"
)

// Settings of raft that are no user's business. The commit timeout is long
// because peers.go tells followers of each commit at once.
const (
	raftCommitTimeout     = 500 * time.Millisecond
	raftSnapshotThreshold = 8192
	raftSnapshotInterval  = 10 * time.Second // a start replays what has come since the last one
	raftTrailingLogs      = 10240
	raftLogCache          = 512
	// raftStopLimit bounds how long raft may take to stop once its streams are closed.
	raftStopLimit = 3 * time.Second
	// raftRestartLimit takes its place in a restart, where giving up stops the node and
	// what delays raft may be the very stall that led to the restart.
	raftRestartLimit = 10 * time.Second
	// raftRefusalLimit is how long a leader may refuse every command.
	raftRefusalLimit = 2 * time.Second
)

// heartbeatLease is how long a leader goes on without responses. It is longer than
// the transport's spacing of heartbeats, and shorter than a follower waits.
func heartbeatLease(timeout time.Duration) time.Duration { return timeout * 3 / 4 }

// Supervisor is raft as the rest of the node sees it. Raft can be stopped and
// started again under it, which is the way out of a leadership transfer that
// never ends; the replicated state stays.
type Supervisor struct {
	ID              string
	Log             *slog.Logger
	Timeout         time.Duration // heartbeat and election
	Machine         *fsm.Machine
	Store           *raftstore.Store
	Snapshots       *raftstore.Snapshots
	Disk            *datadir.DiskMonitor
	Hooks           *failpoint.Hooks
	Stream          func() raft.StreamLayer
	RestartRequests chan string // asks for a restart, and why; one slot

	starting   sync.Mutex // one start or stop at a time
	Instance   atomic.Pointer[Instance]
	ServedTerm atomic.Uint64 // newest term whose barrier has been applied here
	LastLeader atomic.Value  // raft.ServerID of the leader that was known last
	refused    refusals
	Changes    syncutil.Broadcast

	Admission *datadir.Admission
	LedAt     atomic.Pointer[time.Time] // a recent moment of its last leadership
	Confirmed atomic.Uint64             // index of the last configuration or barrier that this node committed as leader
	Changing  atomic.Bool               // the latest configuration may be uncommitted

	Checksums checksum.Recorder

	// Told how long an entry took to apply here, and to commit from here.
	ObserveApply, ObserveCommit func(time.Duration)
}

// Instance is one life of raft between start and stop.
type Instance struct {
	Raft      *raft.Raft
	Transport *rafttransport.Transport
	stopped   chan struct{} // closed when raft has stopped: bounds every future
	watch     chan raft.Observation
	inbox     sync.WaitGroup // uses the log, as raft does
	wg        sync.WaitGroup
}

var _ consensus.Leadership = (*Supervisor)(nil)

// Start begins a life of raft.
func (h *Supervisor) Start() error {
	h.starting.Lock()
	defer h.starting.Unlock()
	return h.startLocked()
}

func (h *Supervisor) startLocked() error {
	logger := logging.NewRaftLogger(h.Log)
	logger.NonVoter = func(id string) bool { return !consensus.IsVoter(h.Servers(), id) }
	cfg := raft.DefaultConfig()
	cfg.LocalID = raft.ServerID(h.ID)
	cfg.HeartbeatTimeout, cfg.ElectionTimeout, cfg.LeaderLeaseTimeout = h.Timeout, h.Timeout, heartbeatLease(h.Timeout)
	cfg.CommitTimeout = raftCommitTimeout
	cfg.SnapshotThreshold, cfg.SnapshotInterval, cfg.TrailingLogs = raftSnapshotThreshold, raftSnapshotInterval, raftTrailingLogs
	if n := h.Hooks.SnapshotEntries; n > 0 {
		cfg.SnapshotThreshold, cfg.SnapshotInterval, cfg.TrailingLogs = n, time.Second, n
	}
	cfg.NoLegacyTelemetry = true
	cfg.ShutdownOnRemove = false
	cfg.RestoreCommittedLogs = false
	cfg.Logger = logger

	cache, err := raft.NewLogCache(raftLogCache, h.Store)
	if err != nil {
		return err
	}
	run := &Instance{stopped: make(chan struct{}), watch: make(chan raft.Observation, 16)}
	run.Transport = rafttransport.Open(rafttransport.Config{
		ID: h.ID, Stream: h.Stream(), Timeout: h.Timeout, Logger: logger, Hooks: h.Hooks,
		Logs: cache, Durable: h.Store.WaitDurable, Admission: h.Admission, Disk: h.Disk,
	})

	// In a goroutine of its own: a store that fails here ends it.
	done := make(chan struct{})
	var failure error
	go func() {
		defer close(done)
		defer func() {
			if p := recover(); p != nil {
				failure = fmt.Errorf("%w: the log or a snapshot is incomplete (%v); to rebuild this node, %s", datadir.ErrDamaged, p, datadir.RebuildAdvice)
			}
		}()
		failure = datadir.ErrStorage
		// A crash may have come between installing a snapshot and cutting the log.
		newest := h.Snapshots.Newest()
		if newest != nil && rafttransport.DropSuperseded(cache, newest.Index, newest.Term) != nil {
			return
		}
		run.Raft, failure = failpoint.Internal(h.Hooks).NewRaft(cfg, forward{h.Machine, h.Hooks, h.ObserveApply, &h.Checksums}, run.Transport.HoldLog(cache), h.Store.GateVotes(h.Admission), h.Snapshots, run.Transport)
		// Raft falls back to the older snapshot even if the log does not make up for it.
		if failure == nil && newest != nil && run.Raft.LastIndex() < newest.Index {
			failure = fmt.Errorf("%w: snapshot %s cannot be loaded; to rebuild this node, %s", datadir.ErrDamaged, newest.ID, datadir.RebuildAdvice)
		}
	}()
	<-done
	if err := h.Store.Err(); err != nil {
		failure = err
	}
	if failure != nil || run.Raft == nil {
		if run.Raft != nil {
			run.Raft.Shutdown()
		}
		_ = run.Transport.Close()
		return fmt.Errorf("start raft: %w", failure)
	}
	run.Transport.Bind(run.Raft)
	h.Store.SetRaft(run.Raft)
	run.Transport.Receive(run.Raft, &run.inbox)
	run.Raft.RegisterObserver(raft.NewObserver(run.watch, false, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.LeaderObservation, raft.RaftState:
			return true
		}
		return false
	}))
	run.wg.Go(func() { run.Transport.NotifyCommits(run.stopped) })
	run.wg.Go(func() {
		for {
			select {
			case <-run.watch:
				h.Changes.Send()
			case <-run.stopped:
				return
			}
		}
	})
	h.Instance.Store(run)
	h.Changes.Send()
	return nil
}

// Stop ends the present life of raft: streams first, since raft waits for its
// calls. It fails if raft does not stop within the limit.
func (h *Supervisor) Stop() error {
	h.starting.Lock()
	defer h.starting.Unlock()
	return h.stopLocked(raftStopLimit)
}

func (h *Supervisor) stopLocked(within time.Duration) error {
	run := h.Instance.Swap(nil)
	if run == nil {
		return nil
	}
	h.Changes.Send()
	h.Store.SetRaft(nil)
	stopping := run.Raft.Shutdown()
	run.Transport.CloseStreams()
	_ = run.Transport.Close()
	done := make(chan struct{})
	go func() {
		_ = stopping.Error()
		run.inbox.Wait()
		close(done)
	}()
	limit := time.NewTimer(within)
	defer limit.Stop()
	var err error
	select {
	case <-done:
	case <-limit.C:
		err = fmt.Errorf("raft did not stop within %v", within)
	}
	close(run.stopped)
	run.wg.Wait()
	h.Changes.Send()
	return err
}

// Restart is the escape from a raft that no longer takes commands.
func (h *Supervisor) Restart(why string) error {
	h.starting.Lock()
	defer h.starting.Unlock()
	if h.Instance.Load() == nil {
		return nil // being stopped
	}
	if h.Disk.State().Slow() {
		// Raft is waiting for the disk, and could not stop either.
		h.refused.reset()
		return nil
	}
	h.Log.Warn("restarting raft in the process", "why", why)
	if err := h.stopLocked(raftRestartLimit); err != nil {
		return err // two rafts on one log must not be
	}
	h.refused.reset()
	return h.startLocked()
}

// Wait bounds a future by ctx and by raft's life: futures that are queued when
// raft shuts down are never answered.
func (r *Instance) Wait(ctx context.Context, f raft.Future) error {
	bound(f, r.stopped)
	done := make(chan error, 1)
	go func() { done <- f.Error() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// bound has f end with raft.ErrRaftShutdown when stopped closes. The field is
// exported on purpose but its type is not; where it is missing, the goroutine
// that waits for such a future stays behind.
func bound(f raft.Future, stopped chan struct{}) {
	v := reflect.ValueOf(f)
	if v.Kind() != reflect.Pointer || v.Elem().Kind() != reflect.Struct {
		return
	}
	if field := v.Elem().FieldByName("ShutdownCh"); field.IsValid() && field.CanSet() && field.Type() == reflect.TypeOf(stopped) {
		field.Set(reflect.ValueOf(stopped))
	}
}

func (h *Supervisor) Term() uint64 {
	if run := h.Instance.Load(); run != nil {
		return run.Raft.CurrentTerm()
	}
	return 0
}

func (h *Supervisor) Leading() (uint64, bool) {
	run := h.Instance.Load()
	if run == nil {
		return 0, false
	}
	// The state between two equal readings of the term belongs to it.
	term := run.Raft.CurrentTerm()
	return term, run.Raft.State() == raft.Leader && run.Raft.CurrentTerm() == term && run.Transport.Resigned.Load() != term
}

func (h *Supervisor) Serving() (uint64, bool) {
	term, ok := h.Leading()
	return term, ok && h.ServedTerm.Load() == term
}

func (h *Supervisor) Committed() (uint64, error) {
	run := h.Instance.Load()
	if run == nil {
		return 0, consensus.NotLeaderError()
	}
	// Only commands advance the revision. What a leader has committed is on its disk.
	for index := run.Raft.CommitIndex(); index > h.Machine.View().Revision(); index-- {
		var entry raft.Log
		err := h.Store.ReadDurable(index, &entry)
		if errors.Is(err, raft.ErrLogNotFound) {
			break // compacted, so applied
		}
		if err != nil {
			return 0, fsm.Errorf(fsm.CodeNotReady, "read log entry %d: %v", index, err)
		}
		if entry.Type == raft.LogCommand {
			return index, nil
		}
	}
	return h.Machine.View().Revision(), nil
}

func (h *Supervisor) Leader() string {
	if run := h.Instance.Load(); run != nil {
		_, id := run.Raft.LeaderWithID()
		if string(id) == h.ID && run.Transport.Resigned.Load() == run.Raft.CurrentTerm() {
			return ""
		}
		if id != "" && h.LastLeader.Load() != id {
			h.LastLeader.Store(id)
		}
		return string(id)
	}
	return ""
}

// LeaderlessFor is how long this node has neither led nor heard from a leader.
func (h *Supervisor) LeaderlessFor() time.Duration {
	run := h.Instance.Load()
	if run == nil || run.Raft.State() == raft.Leader {
		return 0
	}
	since := time.Since(run.Raft.LastContact())
	if led := h.LedAt.Load(); led != nil { // raft updates its last contact only after it has stepped down
		since = min(since, time.Since(*led))
	}
	return since
}

func (h *Supervisor) Servers() []raft.Server {
	run := h.Instance.Load()
	if run == nil {
		return nil
	}
	return run.Raft.GetConfiguration().Configuration().Servers
}

// CurrentServers is servers as a leader has them: nobody while none is known, since the
// configuration may be an old one then.
func (h *Supervisor) CurrentServers() []raft.Server {
	if h.Leader() == "" {
		return nil
	}
	return h.Servers()
}

func (h *Supervisor) Voters() []string {
	var ids []string
	for _, s := range h.Servers() {
		if s.Suffrage == raft.Voter {
			ids = append(ids, string(s.ID))
		}
	}
	return ids
}

func (h *Supervisor) Changed() <-chan struct{} { return h.Changes.Wait() }

func (h *Supervisor) Apply(ctx context.Context, data []byte) (*fsm.Outcome, error) {
	run := h.Instance.Load()
	if run == nil {
		return nil, fsm.Errorf(fsm.CodeNoQuorum, "raft is not running")
	}
	if ctx.Err() != nil {
		return nil, fsm.Errorf(fsm.CodeNoQuorum, "not proposed: %v", context.Cause(ctx))
	}
	if err := h.Store.Err(); err != nil {
		return nil, fsm.Errorf(fsm.CodeNoQuorum, "%v", err)
	}
	start := time.Now()
	f := run.Raft.Apply(data, h.Timeout)
	err := run.Wait(ctx, f)
	switch {
	case err == nil:
		h.ObserveCommit(time.Since(start))
		h.refused.reset()
		out, ok := f.Response().(*fsm.Outcome)
		if !ok || out == nil || out.Err != nil {
			return nil, fsm.Errorf(fsm.CodeUncertain, "the state machine has halted")
		}
		return out, nil
	case errors.Is(err, raft.ErrNotLeader):
		h.refused.reset()
		return nil, fsm.Errorf(fsm.CodeNoQuorum, "this node does not lead")
	case h.noteRefusal(err):
		return nil, fsm.Errorf(fsm.CodeNoQuorum, "%v", err)
	}
	return nil, fsm.Errorf(fsm.CodeUncertain, "%v", err)
}

// Barrier returns once all that the log held at the call is applied here. Only
// a leader can do so.
func (h *Supervisor) Barrier(ctx context.Context) error {
	run := h.Instance.Load()
	if run == nil {
		return raft.ErrNotLeader
	}
	err := run.Wait(ctx, run.Raft.Barrier(h.Timeout))
	h.noteRefusal(err)
	return err
}

// noteRefusal reports whether raft refused to queue an entry, and asks for a
// restart if it has done nothing else for raftRefusalLimit.
func (h *Supervisor) noteRefusal(err error) bool {
	refused := errors.Is(err, raft.ErrLeadershipTransferInProgress) || errors.Is(err, raft.ErrEnqueueTimeout)
	if refused && h.refused.count() > raftRefusalLimit {
		h.RequestRestart("it has led for a while without taking a command")
	}
	return refused
}

// refusals notes since when raft, leading, has taken no command.
type refusals struct {
	mu    sync.Mutex
	since time.Time
}

func (r *refusals) reset() {
	r.mu.Lock()
	r.since = time.Time{}
	r.mu.Unlock()
}

// count notes one and tells for how long there were only those.
func (r *refusals) count() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.since.IsZero() {
		r.since = time.Now()
	}
	return time.Since(r.since)
}

// VerifyLeader is raft's own proof of leadership, which is none.
func (h *Supervisor) VerifyLeader() error {
	run := h.Instance.Load()
	if run == nil {
		return raft.ErrNotLeader
	}
	return run.Wait(context.Background(), run.Raft.VerifyLeader())
}

// Snapshot takes a snapshot now.
func (h *Supervisor) Snapshot(ctx context.Context) error {
	run := h.Instance.Load()
	if run == nil {
		return raft.ErrRaftShutdown
	}
	done := make(chan error, 1)
	go func() { done <- run.Wait(ctx, run.Raft.Snapshot()) }() // Snapshot blocks while another is written
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
