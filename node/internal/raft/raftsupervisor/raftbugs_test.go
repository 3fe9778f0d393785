package raftsupervisor

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/hook/testhook"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
	"github.com/miwnode/miwnode/node/internal/raft/raftstore"
	"github.com/miwnode/miwnode/node/internal/raft/rafttransport"
)

// pipeLayer is an in-memory stream layer that can dial one peer.
type pipeLayer struct {
	peer   *pipeLayer
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func newPipeLayer(peer *pipeLayer) *pipeLayer {
	return &pipeLayer{peer: peer, conns: make(chan net.Conn), closed: make(chan struct{})}
}

func (l *pipeLayer) Addr() net.Addr { return &net.TCPAddr{} }
func (l *pipeLayer) Close() error   { l.once.Do(func() { close(l.closed) }); return nil }

func (l *pipeLayer) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeLayer) Dial(raft.ServerAddress, time.Duration) (net.Conn, error) {
	if l.peer == nil {
		return nil, net.ErrClosed
	}
	near, far := net.Pipe()
	l.peer.conns <- far
	return near, nil
}

// scriptedRaft is the voter "f" with real storage. The test runs in a synctest bubble and
// sends the requests of the voters "a" and "b".
type scriptedRaft struct {
	*Supervisor
	t      *testing.T
	dir    string
	remote *raft.NetworkTransport
}

const raftTimeout = 500 * time.Millisecond

var scriptedVoters = raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "a"}, {ID: "b", Address: "b"}, {ID: "f", Address: "f"}}}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func runScripted(t *testing.T, test func(t *testing.T, s *scriptedRaft)) {
	synctest.Test(t, func(t *testing.T) {
		s := &scriptedRaft{t: t, dir: t.TempDir()}
		check(t, s.open(&failpoint.Hooks{}))
		defer func() { s.close() }()
		check(t, s.Instance.Load().Raft.BootstrapCluster(scriptedVoters).Error())
		test(t, s)
	})
}

func (s *scriptedRaft) open(hooks *failpoint.Hooks) (err error) {
	f, log, layer := &datadir.Dir{Root: s.dir}, slog.New(slog.DiscardHandler), newPipeLayer(nil)
	s.Supervisor = &Supervisor{
		Admission: &datadir.Admission{}, Hooks: hooks,
		ID: "f", Log: log, Timeout: raftTimeout, Machine: fsm.NewMachine(fsm.MachineOptions{}), RestartRequests: make(chan string, 1),
		Disk: datadir.NewDiskMonitor("", raftTimeout, hooks), Stream: func() raft.StreamLayer { return layer }, ObserveApply: func(time.Duration) {},
	}
	s.Checksums.Loaded(s.Machine.View())
	s.Store, err = raftstore.Open(f, false, hooks, func(error) {})
	check(s.t, err)
	s.Snapshots, err = raftstore.OpenSnapshots(f, hooks, log, &raftstore.SnapshotHealth{})
	check(s.t, err)
	s.remote = raft.NewNetworkTransport(newPipeLayer(layer), 0, time.Minute, io.Discard)
	return s.Start()
}

func (s *scriptedRaft) close() {
	check(s.t, errors.Join(s.Stop(), s.Store.Close(), s.remote.Close()))
	time.Sleep(time.Second)
}

func (s *scriptedRaft) reopen(hooks *failpoint.Hooks) {
	s.close()
	check(s.t, s.open(hooks))
}

func headerOf(id string) raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: []byte(id)}
}

// append sends count entries of the term after the entry prev.
func (s *scriptedRaft) append(term, prev, prevTerm, count, commit uint64) bool {
	q := &raft.AppendEntriesRequest{RPCHeader: headerOf("a"), Term: term, PrevLogEntry: prev, PrevLogTerm: prevTerm, LeaderCommitIndex: commit}
	data, err := fsm.EncodeBatch(&fsm.Batch{Stamp: 1})
	check(s.t, err)
	for i := range count {
		q.Entries = append(q.Entries, &raft.Log{Index: prev + 1 + i, Term: term, Data: data})
	}
	var r raft.AppendEntriesResponse
	check(s.t, s.remote.AppendEntries("f", "f", q, &r))
	synctest.Wait()
	return r.Success
}

func snapshotRequest(index, term uint64) (*raft.InstallSnapshotRequest, io.Reader) {
	state := fsm.NewState()
	state.Apply(index, term, &fsm.Batch{})
	var b bytes.Buffer
	_ = state.View().Snapshot(&b)
	return &raft.InstallSnapshotRequest{
		RPCHeader: headerOf("a"), SnapshotVersion: 1, Term: term, LastLogIndex: index, LastLogTerm: term,
		Configuration: raft.EncodeConfiguration(scriptedVoters), ConfigurationIndex: 1, Size: int64(b.Len()),
	}, &b
}

func (s *scriptedRaft) install(index, term uint64) bool {
	q, body := snapshotRequest(index, term)
	var r raft.InstallSnapshotResponse
	return s.remote.InstallSnapshot("f", "f", q, &r, body) == nil && r.Success
}

func (s *scriptedRaft) vote(candidate string, term, last, lastTerm uint64) bool {
	var r raft.RequestVoteResponse
	q := &raft.RequestVoteRequest{RPCHeader: headerOf(candidate), Term: term, LastLogIndex: last, LastLogTerm: lastTerm, LeadershipTransfer: true}
	return s.remote.RequestVote("f", "f", q, &r) == nil && r.Granted
}

func failAt(steps ...failpoint.Name) *failpoint.Hooks {
	return &failpoint.Hooks{Step: func(step failpoint.Name) error {
		for _, s := range steps {
			if s == step {
				return errors.New("power failure")
			}
		}
		return nil
	}}
}

// hashicorp/raft#695.
func TestRaft_TermChangesOnlyOnMainGoroutine(t *testing.T) {
	runScripted(t, func(t *testing.T, s *scriptedRaft) {
		s.reopen(onCall(func(_ testhook.Component, name string) {
			if name == "entering follower state" {
				time.Sleep(time.Second)
			}
		}))
		go s.append(7, 0, 0, 0, 0)
		time.Sleep(900 * time.Millisecond)
		if got := s.Term(); got != 1 {
			t.Errorf("term %d while the main goroutine is delayed, want 1", got)
		}
		time.Sleep(200 * time.Millisecond)
		if got := s.Term(); got != 7 {
			t.Errorf("term %d afterwards, want 7", got)
		}
	})
}

// hashicorp/raft#697, with a stale log that ends before, at and after the snapshot.
func TestRaft_SnapshotReplacesStaleLog(t *testing.T) {
	for _, stale := range []uint64{5, 9, 20} {
		for _, crash := range []bool{false, true} {
			runScripted(t, func(t *testing.T, s *scriptedRaft) {
				s.append(2, 1, 1, stale, 1)
				if crash {
					s.reopen(failAt(failpoint.SnapshotRestore))
				}
				if s.install(10, 3) == crash {
					t.Fatalf("crash %v: unexpected result of the snapshot", crash)
				}
				if crash {
					s.reopen(&failpoint.Hooks{})
				}
				// The second time, the leader has missed the response.
				for _, commit := range []uint64{10, 12} {
					if !s.append(3, 10, 3, 2, commit) {
						t.Errorf("%d stale entries, crash %v: append with commit index %d rejected", stale, crash, commit)
					}
				}
				if got := s.Machine.View().Revision(); got != 12 {
					t.Errorf("revision %d, want 12", got)
				}
				for index := range uint64(22) {
					if rafttransport.TermAt(s.Store, index) == 2 {
						t.Fatalf("%d stale entries, crash %v: entry %d is still in the log", stale, crash, index)
					}
				}
			})
		}
	}
}

func TestRaft_LateSnapshotChangesNothing(t *testing.T) {
	runScripted(t, func(t *testing.T, s *scriptedRaft) {
		if !s.install(20, 2) || !s.install(10, 2) {
			t.Fatal("snapshot rejected")
		}
		if r := s.Instance.Load().Raft; r.AppliedIndex() != 20 || r.LastIndex() != 20 {
			t.Errorf("applied %d, last %d, want 20", r.AppliedIndex(), r.LastIndex())
		}
	})
}

// hashicorp/raft#248.
func TestRaft_SlowLocalSnapshotDoesNotHideNewer(t *testing.T) {
	runScripted(t, func(t *testing.T, s *scriptedRaft) {
		s.reopen(onCall(func(_ testhook.Component, name string) {
			if name == "starting snapshot up to" {
				time.Sleep(time.Second)
			}
		}))
		s.append(2, 1, 1, 4, 5)
		local := s.Instance.Load().Raft.Snapshot()
		synctest.Wait()
		s.install(20, 2)
		_ = local.Error()
		if got := s.Instance.Load().Raft.LastIndex(); got != 20 {
			t.Errorf("last index %d, want 20", got)
		}
	})
}

func TestRaft_NoFallbackToSnapshotBehindTheLog(t *testing.T) {
	runScripted(t, func(t *testing.T, s *scriptedRaft) {
		s.install(10, 2)
		s.install(20, 2)
		s.close()
		check(t, os.Truncate(filepath.Join(s.Snapshots.Dir, s.Snapshots.Newest().ID, "state.bin"), 5))
		if err := s.open(&failpoint.Hooks{}); !errors.Is(err, datadir.ErrDamaged) {
			t.Errorf("start returned %v, want ErrDamaged", err)
		}
	})
}

// hashicorp/raft#703.
func TestRaft_VotesWhenSnapshotSenderFreezes(t *testing.T) {
	runScripted(t, func(t *testing.T, s *scriptedRaft) {
		q, _ := snapshotRequest(10, 2)
		frozen, w := io.Pipe()
		defer w.CloseWithError(io.ErrClosedPipe)
		go func() { _ = s.remote.InstallSnapshot("f", "f", q, &raft.InstallSnapshotResponse{}, frozen) }()
		synctest.Wait()
		start := time.Now()
		if granted := s.vote("b", 3, 10, 2); !granted || time.Since(start) > 3*time.Second {
			t.Errorf("vote granted: %v, after %v", granted, time.Since(start))
		}
	})
}

// hashicorp/raft#661.
func TestRaft_TornVoteElectsNoStaleCandidate(t *testing.T) {
	runScripted(t, func(t *testing.T, s *scriptedRaft) {
		if !s.vote("b", 2, 1, 1) || !s.append(3, 1, 1, 5, 6) {
			t.Fatal("vote or append rejected")
		}
		s.reopen(failAt(failpoint.VoteSaved, failpoint.VoteTermSaved))
		s.vote("a", 4, 6, 3)
		s.reopen(&failpoint.Hooks{})
		if s.vote("b", 4, 1, 1) {
			t.Error("voted for a candidate that lacks committed entries")
		}
		if !s.vote("a", 4, 6, 3) {
			t.Error("no vote for an up-to-date candidate")
		}
		s.reopen(&failpoint.Hooks{})
		if s.vote("b", 4, 6, 3) {
			t.Error("voted twice in one term")
		}
	})
}

func TestRaft_StaleSuffixIsNotCommitted(t *testing.T) {
	runScripted(t, func(t *testing.T, s *scriptedRaft) {
		s.append(2, 1, 1, 5, 1)
		s.append(3, 3, 2, 0, 6) // the new leader has other entries after 3
		if got := s.Machine.View().Revision(); got != 3 {
			t.Errorf("revision %d, want 3", got)
		}
	})
}

func TestRaft_DeposedLeaderSendsNothing(t *testing.T) {
	runScripted(t, func(t *testing.T, s *scriptedRaft) {
		s.append(3, 1, 1, 2, 1)
		q := &raft.AppendEntriesRequest{Term: 2, PrevLogEntry: 2, PrevLogTerm: 2, Entries: []*raft.Log{{Index: 3, Term: 3}}}
		if err := s.Instance.Load().Transport.AppendEntries("b", "b", q, &raft.AppendEntriesResponse{}); !errors.Is(err, rafttransport.ErrTermOver) {
			t.Errorf("append under a past term returned %v", err)
		}
	})
}

// Raft learns of a newer term only from appends, so they must not be held.
func TestRaft_SlowPeerWithNewerTermGetsAppends(t *testing.T) {
	runScripted(t, func(t *testing.T, s *scriptedRaft) {
		p := rafttransport.New("a", s.remote, nil)
		heartbeat := &raft.AppendEntriesRequest{RPCHeader: headerOf("a"), Term: 2}
		check(t, p.AppendEntries("f", "f", heartbeat, &raft.AppendEntriesResponse{}))
		p.SetSlow("f", true)
		s.vote("b", 3, 1, 1)
		if err := p.AppendEntries("f", "f", heartbeat, &raft.AppendEntriesResponse{}); !errors.Is(err, rafttransport.ErrTermOver) {
			t.Errorf("heartbeat returned %v", err)
		}
		if !p.Available("f", time.Hour) {
			t.Error("appends are still held")
		}
	})
}

// hashicorp/raft#696.
func TestRaft_RefusalsAskForRestart(t *testing.T) {
	for name, submit := range map[string]func(*Supervisor){
		"command": func(h *Supervisor) { _, _ = h.Apply(context.Background(), nil) },
		"barrier": func(h *Supervisor) { _ = h.Barrier(context.Background()) },
	} {
		runScripted(t, func(t *testing.T, s *scriptedRaft) {
			stuck := make(chan struct{})
			defer close(stuck)
			s.reopen(onCall(func(_ testhook.Component, name string) {
				if name == "entering follower state" {
					<-stuck
				}
			}))
			for range 6 {
				submit(s.Supervisor)
			}
			if len(s.RestartRequests) == 0 {
				t.Errorf("%s: no restart after 3 s of refusals", name)
			}
		})
	}
}

// hashicorp/raft#498. This fails if raft drops the field that setShutdownCh sets.
func TestRaft_FuturesEndAtShutdown(t *testing.T) {
	runScripted(t, func(t *testing.T, s *scriptedRaft) {
		run := s.Instance.Load()
		check(t, s.Stop())
		for range 50 { // raft chooses at random between queueing and refusing
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			err := run.Wait(ctx, run.Raft.VerifyLeader())
			cancel()
			if !errors.Is(err, raft.ErrRaftShutdown) {
				t.Fatalf("future ended with %v", err)
			}
		}
	})
}

func onCall(call func(testhook.Component, string)) *failpoint.Hooks {
	h := &failpoint.Hooks{}
	testhook.Attach(h, testhook.Hooks{Call: call})
	return h
}
