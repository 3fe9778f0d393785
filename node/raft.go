package node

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

// raftHost is raft as the rest of the node sees it. Raft can be stopped and
// started again under it, which is the way out of a leadership transfer that
// never ends; the replicated state stays.
type raftHost struct {
	id      string
	log     *slog.Logger
	timeout time.Duration // heartbeat and election
	machine *fsm.Machine
	store   *raftstore.Store
	snaps   *raftstore.Snapshots
	disk    *datadir.DiskMonitor
	seams   *failpoint.Hooks
	layer   func() raft.StreamLayer
	wedged  chan string // asks for a restart, and why; one slot

	starting sync.Mutex // one start or stop at a time
	run      atomic.Pointer[raftRun]
	served   atomic.Uint64 // newest term whose barrier has been applied here
	former   atomic.Value  // raft.ServerID of the leader that was known last
	refused  refusals
	changes  syncutil.Broadcast

	admission *datadir.Admission
	ledAt     atomic.Pointer[time.Time] // a recent moment of its last leadership
	confirmed atomic.Uint64             // index of the last configuration or barrier that this node committed as leader
	changing  atomic.Bool               // the latest configuration may be uncommitted

	checksums checksum.Recorder

	// Told how long an entry took to apply here, and to commit from here.
	sawApply, sawCommit func(time.Duration)
}

// raftRun is one life of raft between start and stop.
type raftRun struct {
	raft    *raft.Raft
	peers   *rafttransport.Transport
	stopped chan struct{} // closed when raft has stopped: bounds every future
	watch   chan raft.Observation
	inbox   sync.WaitGroup // uses the log, as raft does
	wg      sync.WaitGroup
}

var _ consensus.Leadership = (*raftHost)(nil)

// start begins a life of raft.
func (h *raftHost) start() error {
	h.starting.Lock()
	defer h.starting.Unlock()
	return h.startLocked()
}

func (h *raftHost) startLocked() error {
	logger := logging.NewRaftLogger(h.log)
	logger.NonVoter = func(id string) bool { return !consensus.IsVoter(h.servers(), id) }
	cfg := raft.DefaultConfig()
	cfg.LocalID = raft.ServerID(h.id)
	cfg.HeartbeatTimeout, cfg.ElectionTimeout, cfg.LeaderLeaseTimeout = h.timeout, h.timeout, heartbeatLease(h.timeout)
	cfg.CommitTimeout = raftCommitTimeout
	cfg.SnapshotThreshold, cfg.SnapshotInterval, cfg.TrailingLogs = raftSnapshotThreshold, raftSnapshotInterval, raftTrailingLogs
	if n := h.seams.SnapshotEntries; n > 0 {
		cfg.SnapshotThreshold, cfg.SnapshotInterval, cfg.TrailingLogs = n, time.Second, n
	}
	cfg.NoLegacyTelemetry = true
	cfg.ShutdownOnRemove = false
	cfg.RestoreCommittedLogs = false
	cfg.Logger = logger

	cache, err := raft.NewLogCache(raftLogCache, h.store)
	if err != nil {
		return err
	}
	run := &raftRun{stopped: make(chan struct{}), watch: make(chan raft.Observation, 16)}
	run.peers = rafttransport.Open(rafttransport.Config{
		ID: h.id, Stream: h.layer(), Timeout: h.timeout, Logger: logger, Hooks: h.seams,
		Logs: cache, Durable: h.store.WaitDurable, Admission: h.admission, Disk: h.disk,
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
		newest := h.snaps.Newest()
		if newest != nil && rafttransport.DropSuperseded(cache, newest.Index, newest.Term) != nil {
			return
		}
		run.raft, failure = failpoint.Internal(h.seams).NewRaft(cfg, forward{h.machine, h.seams, h.sawApply, &h.checksums}, run.peers.HoldLog(cache), h.store.GateVotes(h.admission), h.snaps, run.peers)
		// Raft falls back to the older snapshot even if the log does not make up for it.
		if failure == nil && newest != nil && run.raft.LastIndex() < newest.Index {
			failure = fmt.Errorf("%w: snapshot %s cannot be loaded; to rebuild this node, %s", datadir.ErrDamaged, newest.ID, datadir.RebuildAdvice)
		}
	}()
	<-done
	if err := h.store.Err(); err != nil {
		failure = err
	}
	if failure != nil || run.raft == nil {
		if run.raft != nil {
			run.raft.Shutdown()
		}
		_ = run.peers.Close()
		return fmt.Errorf("start raft: %w", failure)
	}
	run.peers.Bind(run.raft)
	h.store.SetRaft(run.raft)
	run.peers.Receive(run.raft, &run.inbox)
	run.raft.RegisterObserver(raft.NewObserver(run.watch, false, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.LeaderObservation, raft.RaftState:
			return true
		}
		return false
	}))
	run.wg.Go(func() { run.peers.NotifyCommits(run.stopped) })
	run.wg.Go(func() {
		for {
			select {
			case <-run.watch:
				h.changes.Send()
			case <-run.stopped:
				return
			}
		}
	})
	h.run.Store(run)
	h.changes.Send()
	return nil
}

// stop ends the present life of raft: streams first, since raft waits for its
// calls. It fails if raft does not stop within the limit.
func (h *raftHost) stop() error {
	h.starting.Lock()
	defer h.starting.Unlock()
	return h.stopLocked(raftStopLimit)
}

func (h *raftHost) stopLocked(within time.Duration) error {
	run := h.run.Swap(nil)
	if run == nil {
		return nil
	}
	h.changes.Send()
	h.store.SetRaft(nil)
	stopping := run.raft.Shutdown()
	run.peers.CloseStreams()
	_ = run.peers.Close()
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
	h.changes.Send()
	return err
}

// restart is the escape from a raft that no longer takes commands.
func (h *raftHost) restart(why string) error {
	h.starting.Lock()
	defer h.starting.Unlock()
	if h.run.Load() == nil {
		return nil // being stopped
	}
	if h.disk.State().Slow() {
		// Raft is waiting for the disk, and could not stop either.
		h.refused.reset()
		return nil
	}
	h.log.Warn("restarting raft in the process", "why", why)
	if err := h.stopLocked(raftRestartLimit); err != nil {
		return err // two rafts on one log must not be
	}
	h.refused.reset()
	return h.startLocked()
}

// wait bounds a future by ctx and by raft's life: futures that are queued when
// raft shuts down are never answered.
func (r *raftRun) wait(ctx context.Context, f raft.Future) error {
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

func (h *raftHost) Term() uint64 {
	if run := h.run.Load(); run != nil {
		return run.raft.CurrentTerm()
	}
	return 0
}

func (h *raftHost) Leading() (uint64, bool) {
	run := h.run.Load()
	if run == nil {
		return 0, false
	}
	// The state between two equal readings of the term belongs to it.
	term := run.raft.CurrentTerm()
	return term, run.raft.State() == raft.Leader && run.raft.CurrentTerm() == term && run.peers.Resigned.Load() != term
}

func (h *raftHost) Serving() (uint64, bool) {
	term, ok := h.Leading()
	return term, ok && h.served.Load() == term
}

func (h *raftHost) Committed() (uint64, error) {
	run := h.run.Load()
	if run == nil {
		return 0, consensus.NotLeaderError()
	}
	// Only commands advance the revision. What a leader has committed is on its disk.
	for index := run.raft.CommitIndex(); index > h.machine.View().Revision(); index-- {
		var entry raft.Log
		err := h.store.ReadDurable(index, &entry)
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
	return h.machine.View().Revision(), nil
}

func (h *raftHost) Leader() string {
	if run := h.run.Load(); run != nil {
		_, id := run.raft.LeaderWithID()
		if string(id) == h.id && run.peers.Resigned.Load() == run.raft.CurrentTerm() {
			return ""
		}
		if id != "" && h.former.Load() != id {
			h.former.Store(id)
		}
		return string(id)
	}
	return ""
}

// leaderlessFor is how long this node has neither led nor heard from a leader.
func (h *raftHost) leaderlessFor() time.Duration {
	run := h.run.Load()
	if run == nil || run.raft.State() == raft.Leader {
		return 0
	}
	since := time.Since(run.raft.LastContact())
	if led := h.ledAt.Load(); led != nil { // raft updates its last contact only after it has stepped down
		since = min(since, time.Since(*led))
	}
	return since
}

func (h *raftHost) servers() []raft.Server {
	run := h.run.Load()
	if run == nil {
		return nil
	}
	return run.raft.GetConfiguration().Configuration().Servers
}

// present is servers as a leader has them: nobody while none is known, since the
// configuration may be an old one then.
func (h *raftHost) present() []raft.Server {
	if h.Leader() == "" {
		return nil
	}
	return h.servers()
}

func (h *raftHost) Voters() []string {
	var ids []string
	for _, s := range h.servers() {
		if s.Suffrage == raft.Voter {
			ids = append(ids, string(s.ID))
		}
	}
	return ids
}

func (h *raftHost) Changed() <-chan struct{} { return h.changes.Wait() }

func (h *raftHost) Apply(ctx context.Context, data []byte) (*fsm.Outcome, error) {
	run := h.run.Load()
	if run == nil {
		return nil, fsm.Errorf(fsm.CodeNoQuorum, "raft is not running")
	}
	if ctx.Err() != nil {
		return nil, fsm.Errorf(fsm.CodeNoQuorum, "not proposed: %v", context.Cause(ctx))
	}
	if err := h.store.Err(); err != nil {
		return nil, fsm.Errorf(fsm.CodeNoQuorum, "%v", err)
	}
	start := time.Now()
	f := run.raft.Apply(data, h.timeout)
	err := run.wait(ctx, f)
	switch {
	case err == nil:
		h.sawCommit(time.Since(start))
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

// barrier returns once all that the log held at the call is applied here. Only
// a leader can do so.
func (h *raftHost) barrier(ctx context.Context) error {
	run := h.run.Load()
	if run == nil {
		return raft.ErrNotLeader
	}
	err := run.wait(ctx, run.raft.Barrier(h.timeout))
	h.noteRefusal(err)
	return err
}

// noteRefusal reports whether raft refused to queue an entry, and asks for a
// restart if it has done nothing else for raftRefusalLimit.
func (h *raftHost) noteRefusal(err error) bool {
	refused := errors.Is(err, raft.ErrLeadershipTransferInProgress) || errors.Is(err, raft.ErrEnqueueTimeout)
	if refused && h.refused.count() > raftRefusalLimit {
		h.wedge("it has led for a while without taking a command")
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

// verify is raft's own proof of leadership, which is none.
func (h *raftHost) verify() error {
	run := h.run.Load()
	if run == nil {
		return raft.ErrNotLeader
	}
	return run.wait(context.Background(), run.raft.VerifyLeader())
}

// snapshot takes a snapshot now.
func (h *raftHost) snapshot(ctx context.Context) error {
	run := h.run.Load()
	if run == nil {
		return raft.ErrRaftShutdown
	}
	done := make(chan error, 1)
	go func() { done <- run.wait(ctx, run.raft.Snapshot()) }() // Snapshot blocks while another is written
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
