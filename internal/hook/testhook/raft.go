package testhook

import (
	"io"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// RaftTransport is a transport with the optional methods that raft detects.
type RaftTransport interface {
	raft.Transport
	raft.WithPreVote
	raft.WithClose
}

// NewRaft is raft.NewRaft with the hooks inserted between raft and its arguments. Without
// hooks, raft gets the arguments unchanged.
func (h Hooks) NewRaft(cfg *raft.Config, f raft.FSM, logs raft.LogStore, stable raft.StableStore, snaps raft.SnapshotStore, t RaftTransport) (*raft.Raft, error) {
	if h.Call == nil && h.Stored == nil && h.Applied == nil && h.Corrupt == nil {
		return raft.NewRaft(cfg, f, logs, stable, snaps, t)
	}
	if h.Call == nil {
		h.Call = func(Component, string) {}
	}
	hooked := *cfg
	hooked.Logger = logger{cfg.Logger, &h}
	return raft.NewRaft(&hooked, machine{f, &h}, logStore{logs, &h}, stableStore{stable, &h}, snapshotStore{snaps, &h}, transport{t, &h})
}

type logger struct {
	hclog.Logger
	hooks *Hooks
}

func (l logger) Log(level hclog.Level, msg string, args ...any) {
	l.hooks.Call(Logger, msg)
	l.Logger.Log(level, msg, args...)
}

func (l logger) Debug(msg string, args ...any) { l.Log(hclog.Debug, msg, args...) }
func (l logger) Info(msg string, args ...any)  { l.Log(hclog.Info, msg, args...) }
func (l logger) Warn(msg string, args ...any)  { l.Log(hclog.Warn, msg, args...) }
func (l logger) Error(msg string, args ...any) { l.Log(hclog.Error, msg, args...) }

type machine struct {
	raft.FSM
	hooks *Hooks
}

func (m machine) Apply(entry *raft.Log) any {
	m.hooks.Call(FSM, "Apply")
	if m.hooks.Corrupt != nil {
		changed := *entry
		changed.Data = m.hooks.Corrupt(entry)
		entry = &changed
	}
	if m.hooks.Applied != nil {
		m.hooks.Applied(entry)
	}
	return m.FSM.Apply(entry)
}

func (m machine) Snapshot() (raft.FSMSnapshot, error) {
	m.hooks.Call(FSM, "Snapshot")
	return m.FSM.Snapshot()
}

func (m machine) Restore(r io.ReadCloser) error {
	m.hooks.Call(FSM, "Restore")
	return m.FSM.Restore(r)
}

type logStore struct {
	raft.LogStore
	hooks *Hooks
}

func (s logStore) GetLog(index uint64, entry *raft.Log) error {
	s.hooks.Call(LogStore, "GetLog")
	return s.LogStore.GetLog(index, entry)
}

func (s logStore) StoreLog(entry *raft.Log) error { return s.StoreLogs([]*raft.Log{entry}) }

func (s logStore) StoreLogs(entries []*raft.Log) error {
	s.hooks.Call(LogStore, "StoreLogs")
	err := s.LogStore.StoreLogs(entries)
	if err == nil && s.hooks.Stored != nil {
		s.hooks.Stored(entries)
	}
	return err
}

func (s logStore) DeleteRange(from, to uint64) error {
	s.hooks.Call(LogStore, "DeleteRange")
	return s.LogStore.DeleteRange(from, to)
}

type stableStore struct {
	raft.StableStore
	hooks *Hooks
}

func (s stableStore) Set(key, value []byte) error {
	s.hooks.Call(StableStore, "Set")
	return s.StableStore.Set(key, value)
}

func (s stableStore) SetUint64(key []byte, value uint64) error {
	s.hooks.Call(StableStore, "SetUint64")
	return s.StableStore.SetUint64(key, value)
}

func (s stableStore) GetUint64(key []byte) (uint64, error) {
	s.hooks.Call(StableStore, "GetUint64")
	return s.StableStore.GetUint64(key)
}

type snapshotStore struct {
	raft.SnapshotStore
	hooks *Hooks
}

func (s snapshotStore) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport) (raft.SnapshotSink, error) {
	s.hooks.Call(SnapshotStore, "Create")
	return s.SnapshotStore.Create(v, index, term, c, at, t)
}

func (s snapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	s.hooks.Call(SnapshotStore, "Open")
	return s.SnapshotStore.Open(id)
}

type transport struct {
	RaftTransport
	hooks *Hooks
}

// call runs the hook before a request, and again before raft sees the response.
func (t transport) call(name string, send func() error) error {
	t.hooks.Call(Transport, name)
	defer t.hooks.Call(Transport, name+" response")
	return send()
}

func (t transport) AppendEntries(id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, r *raft.AppendEntriesResponse) error {
	return t.call("AppendEntries", func() error { return t.RaftTransport.AppendEntries(id, to, q, r) })
}

func (t transport) RequestVote(id raft.ServerID, to raft.ServerAddress, q *raft.RequestVoteRequest, r *raft.RequestVoteResponse) error {
	return t.call("RequestVote", func() error { return t.RaftTransport.RequestVote(id, to, q, r) })
}

func (t transport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, q *raft.RequestPreVoteRequest, r *raft.RequestPreVoteResponse) error {
	return t.call("RequestPreVote", func() error { return t.RaftTransport.RequestPreVote(id, to, q, r) })
}

func (t transport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, q *raft.InstallSnapshotRequest, r *raft.InstallSnapshotResponse, data io.Reader) error {
	return t.call("InstallSnapshot", func() error { return t.RaftTransport.InstallSnapshot(id, to, q, r, data) })
}

func (t transport) TimeoutNow(id raft.ServerID, to raft.ServerAddress, q *raft.TimeoutNowRequest, r *raft.TimeoutNowResponse) error {
	return t.call("TimeoutNow", func() error { return t.RaftTransport.TimeoutNow(id, to, q, r) })
}

func (t transport) EncodePeer(id raft.ServerID, addr raft.ServerAddress) []byte {
	t.hooks.Call(Transport, "EncodePeer")
	return t.RaftTransport.EncodePeer(id, addr)
}

func (t transport) DecodePeer(b []byte) raft.ServerAddress {
	t.hooks.Call(Transport, "DecodePeer")
	return t.RaftTransport.DecodePeer(b)
}
