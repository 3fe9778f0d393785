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
func (s *Supervisor) Start() error {
	s.starting.Lock()
	defer s.starting.Unlock()
	return s.startLocked()
}

func (s *Supervisor) startLocked() error {
	logger := logging.NewRaftLogger(s.Log)
	logger.NonVoter = func(id string) bool { return !consensus.IsVoter(s.Servers(), id) }
	cfg := raft.DefaultConfig()
	cfg.LocalID = raft.ServerID(s.ID)
	cfg.HeartbeatTimeout, cfg.ElectionTimeout, cfg.LeaderLeaseTimeout = s.Timeout, s.Timeout, heartbeatLease(s.Timeout)
	cfg.CommitTimeout = raftCommitTimeout
	cfg.SnapshotThreshold, cfg.SnapshotInterval, cfg.TrailingLogs = raftSnapshotThreshold, raftSnapshotInterval, raftTrailingLogs
	if n := s.Hooks.SnapshotEntries; n > 0 {
		cfg.SnapshotThreshold, cfg.SnapshotInterval, cfg.TrailingLogs = n, time.Second, n
	}
	cfg.NoLegacyTelemetry = true
	cfg.ShutdownOnRemove = false
	cfg.RestoreCommittedLogs = false
	cfg.Logger = logger

	cache, err := raft.NewLogCache(raftLogCache, s.Store)
	if err != nil {
		return err
	}
	inst := &Instance{stopped: make(chan struct{}), watch: make(chan raft.Observation, 16)}
	inst.Transport = rafttransport.Open(rafttransport.Config{
		ID: s.ID, Stream: s.Stream(), Timeout: s.Timeout, Logger: logger, Hooks: s.Hooks,
		Logs: cache, Durable: s.Store.WaitDurable, Admission: s.Admission, Disk: s.Disk,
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
		newest := s.Snapshots.Newest()
		if newest != nil && rafttransport.DropSuperseded(cache, newest.Index, newest.Term) != nil {
			return
		}
		inst.Raft, failure = failpoint.Internal(s.Hooks).NewRaft(cfg, replayFilter{s.Machine, s.Hooks, s.ObserveApply, &s.Checksums}, inst.Transport.HoldLog(cache), s.Store.GateVotes(s.Admission), s.Snapshots, inst.Transport)
		// Raft falls back to the older snapshot even if the log does not make up for it.
		if failure == nil && newest != nil && inst.Raft.LastIndex() < newest.Index {
			failure = fmt.Errorf("%w: snapshot %s cannot be loaded; to rebuild this node, %s", datadir.ErrDamaged, newest.ID, datadir.RebuildAdvice)
		}
	}()
	<-done
	if err := s.Store.Err(); err != nil {
		failure = err
	}
	if failure != nil || inst.Raft == nil {
		if inst.Raft != nil {
			inst.Raft.Shutdown()
		}
		_ = inst.Transport.Close()
		return fmt.Errorf("start raft: %w", failure)
	}
	inst.Transport.Bind(inst.Raft)
	s.Store.SetRaft(inst.Raft)
	inst.Transport.Receive(inst.Raft, &inst.inbox)
	inst.Raft.RegisterObserver(raft.NewObserver(inst.watch, false, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.LeaderObservation, raft.RaftState:
			return true
		}
		return false
	}))
	inst.wg.Go(func() { inst.Transport.NotifyCommits(inst.stopped) })
	inst.wg.Go(func() {
		for {
			select {
			case <-inst.watch:
				s.Changes.Send()
			case <-inst.stopped:
				return
			}
		}
	})
	s.Instance.Store(inst)
	s.Changes.Send()
	return nil
}

// Stop ends the present life of raft: streams first, since raft waits for its
// calls. It fails if raft does not stop within the limit.
func (s *Supervisor) Stop() error {
	s.starting.Lock()
	defer s.starting.Unlock()
	return s.stopLocked(raftStopLimit)
}

func (s *Supervisor) stopLocked(within time.Duration) error {
	inst := s.Instance.Swap(nil)
	if inst == nil {
		return nil
	}
	s.Changes.Send()
	s.Store.SetRaft(nil)
	stopping := inst.Raft.Shutdown()
	inst.Transport.CloseStreams()
	_ = inst.Transport.Close()
	done := make(chan struct{})
	go func() {
		_ = stopping.Error()
		inst.inbox.Wait()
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
	close(inst.stopped)
	inst.wg.Wait()
	s.Changes.Send()
	return err
}

// Restart is the escape from a raft that no longer takes commands.
func (s *Supervisor) Restart(why string) error {
	s.starting.Lock()
	defer s.starting.Unlock()
	if s.Instance.Load() == nil {
		return nil // being stopped
	}
	if s.Disk.State().Slow() {
		// Raft is waiting for the disk, and could not stop either.
		s.refused.reset()
		return nil
	}
	s.Log.Warn("restarting raft inside the process", "why", why)
	if err := s.stopLocked(raftRestartLimit); err != nil {
		return err // two rafts on one log must not be
	}
	s.refused.reset()
	return s.startLocked()
}

// Wait bounds a future by ctx and by raft's life: futures that are queued when
// raft shuts down are never answered.
func (inst *Instance) Wait(ctx context.Context, f raft.Future) error {
	setShutdownCh(f, inst.stopped)
	done := make(chan error, 1)
	go func() { done <- f.Error() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// setShutdownCh has f end with raft.ErrRaftShutdown when stopped closes. The field is
// exported on purpose but its type is not; where it is missing, the goroutine
// that waits for such a future stays behind.
func setShutdownCh(f raft.Future, stopped chan struct{}) {
	v := reflect.ValueOf(f)
	if v.Kind() != reflect.Pointer || v.Elem().Kind() != reflect.Struct {
		return
	}
	if field := v.Elem().FieldByName("ShutdownCh"); field.IsValid() && field.CanSet() && field.Type() == reflect.TypeOf(stopped) {
		field.Set(reflect.ValueOf(stopped))
	}
}

func (s *Supervisor) Term() uint64 {
	if inst := s.Instance.Load(); inst != nil {
		return inst.Raft.CurrentTerm()
	}
	return 0
}

func (s *Supervisor) Leading() (uint64, bool) {
	inst := s.Instance.Load()
	if inst == nil {
		return 0, false
	}
	// The state between two equal readings of the term belongs to it.
	term := inst.Raft.CurrentTerm()
	return term, inst.Raft.State() == raft.Leader && inst.Raft.CurrentTerm() == term && inst.Transport.Resigned.Load() != term
}

func (s *Supervisor) Serving() (uint64, bool) {
	term, ok := s.Leading()
	return term, ok && s.ServedTerm.Load() == term
}

func (s *Supervisor) Committed() (uint64, error) {
	inst := s.Instance.Load()
	if inst == nil {
		return 0, consensus.NotLeaderError()
	}
	// Only commands advance the revision. What a leader has committed is on its disk.
	for index := inst.Raft.CommitIndex(); index > s.Machine.View().Revision(); index-- {
		var entry raft.Log
		err := s.Store.ReadDurable(index, &entry)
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
	return s.Machine.View().Revision(), nil
}

func (s *Supervisor) Leader() string {
	if inst := s.Instance.Load(); inst != nil {
		_, id := inst.Raft.LeaderWithID()
		if string(id) == s.ID && inst.Transport.Resigned.Load() == inst.Raft.CurrentTerm() {
			return ""
		}
		if id != "" && s.LastLeader.Load() != id {
			s.LastLeader.Store(id)
		}
		return string(id)
	}
	return ""
}

// LeaderlessFor is how long this node has neither led nor heard from a leader.
func (s *Supervisor) LeaderlessFor() time.Duration {
	inst := s.Instance.Load()
	if inst == nil || inst.Raft.State() == raft.Leader {
		return 0
	}
	since := time.Since(inst.Raft.LastContact())
	if led := s.LedAt.Load(); led != nil { // raft updates its last contact only after it has stepped down
		since = min(since, time.Since(*led))
	}
	return since
}

func (s *Supervisor) Servers() []raft.Server {
	inst := s.Instance.Load()
	if inst == nil {
		return nil
	}
	return inst.Raft.GetConfiguration().Configuration().Servers
}

// CurrentServers is servers as a leader has them: nobody while none is known, since the
// configuration may be an old one then.
func (s *Supervisor) CurrentServers() []raft.Server {
	if s.Leader() == "" {
		return nil
	}
	return s.Servers()
}

func (s *Supervisor) Voters() []string {
	var ids []string
	for _, server := range s.Servers() {
		if server.Suffrage == raft.Voter {
			ids = append(ids, string(server.ID))
		}
	}
	return ids
}

func (s *Supervisor) Changed() <-chan struct{} { return s.Changes.Wait() }

func (s *Supervisor) Apply(ctx context.Context, data []byte) (*fsm.Outcome, error) {
	inst := s.Instance.Load()
	if inst == nil {
		return nil, fsm.Errorf(fsm.CodeNoQuorum, "raft is not running")
	}
	if ctx.Err() != nil {
		return nil, fsm.Errorf(fsm.CodeNoQuorum, "not proposed: %v", context.Cause(ctx))
	}
	if err := s.Store.Err(); err != nil {
		return nil, fsm.Errorf(fsm.CodeNoQuorum, "%v", err)
	}
	start := time.Now()
	f := inst.Raft.Apply(data, s.Timeout)
	err := inst.Wait(ctx, f)
	switch {
	case err == nil:
		s.ObserveCommit(time.Since(start))
		s.refused.reset()
		out, ok := f.Response().(*fsm.Outcome)
		if !ok || out == nil || out.Err != nil {
			return nil, fsm.Errorf(fsm.CodeUncertain, "the state machine has halted")
		}
		return out, nil
	case errors.Is(err, raft.ErrNotLeader):
		s.refused.reset()
		return nil, fsm.Errorf(fsm.CodeNoQuorum, "this node is not the leader")
	case s.noteRefusal(err):
		return nil, fsm.Errorf(fsm.CodeNoQuorum, "%v", err)
	}
	return nil, fsm.Errorf(fsm.CodeUncertain, "%v", err)
}

// Barrier returns once all that the log held at the call is applied here. Only
// a leader can do so.
func (s *Supervisor) Barrier(ctx context.Context) error {
	inst := s.Instance.Load()
	if inst == nil {
		return raft.ErrNotLeader
	}
	err := inst.Wait(ctx, inst.Raft.Barrier(s.Timeout))
	s.noteRefusal(err)
	return err
}

// noteRefusal reports whether raft refused to queue an entry, and asks for a
// restart if it has done nothing else for raftRefusalLimit.
func (s *Supervisor) noteRefusal(err error) bool {
	refused := errors.Is(err, raft.ErrLeadershipTransferInProgress) || errors.Is(err, raft.ErrEnqueueTimeout)
	if refused && s.refused.count() > raftRefusalLimit {
		s.RequestRestart("the leader keeps refusing commands")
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
func (s *Supervisor) VerifyLeader() error {
	inst := s.Instance.Load()
	if inst == nil {
		return raft.ErrNotLeader
	}
	return inst.Wait(context.Background(), inst.Raft.VerifyLeader())
}

// Snapshot takes a snapshot now.
func (s *Supervisor) Snapshot(ctx context.Context) error {
	inst := s.Instance.Load()
	if inst == nil {
		return raft.ErrRaftShutdown
	}
	done := make(chan error, 1)
	go func() { done <- inst.Wait(ctx, inst.Raft.Snapshot()) }() // Snapshot blocks while another is written
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
