package raftsupervisor

import (
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

// runScripted runs each of these tests in a bubble.

// The tests that sleep here run on the fake clock of testing/synctest.

func TestRaft_VotesForCandidateItDoesNotKnow(t *testing.T) {
	runScripted(t, func(t *testing.T, s *scriptedRaft) {
		s.append(2, 1, 1, 3, 1)
		time.Sleep(2 * time.Second) // the leader is lost
		preVote := func(last uint64) bool {
			var r raft.RequestPreVoteResponse
			check(t, s.remote.RequestPreVote("f", "f", &raft.RequestPreVoteRequest{RPCHeader: headerOf("new"), Term: 3, LastLogIndex: last, LastLogTerm: 2}, &r))
			return r.Granted
		}
		if preVote(3) || s.vote("new", 3, 3, 2) {
			t.Error("a candidate with a shorter log got a vote")
		}
		if !preVote(9) || !s.vote("new", 3, 9, 2) {
			t.Error("a candidate with a longer log got no vote")
		}
		if s.vote("other", 3, 9, 2) {
			t.Error("a second candidate got a vote in the same term")
		}
	})
}

// The node has lost its data directory and joined again under the same ID, in term 5
// at index 6. "b" has been cut off since before.
func TestAdmission_StalePeersGetNothing(t *testing.T) {
	runScripted(t, func(t *testing.T, s *scriptedRaft) {
		s.Admission.Record.Store(&datadir.AdmissionRecord{Index: 6, Term: 5})
		var r raft.AppendEntriesResponse
		if err := s.remote.AppendEntries("f", "f", &raft.AppendEntriesRequest{RPCHeader: headerOf("b"), Term: 4}, &r); err == nil || s.Term() == 4 {
			t.Errorf("a leader of term 4 was followed: error %v, term %d", err, s.Term())
		}
		s.append(5, 1, 1, 4, 1)
		if s.vote("b", 6, 5, 5) {
			t.Error("it voted before its log reached the admission")
		}
		s.append(7, 5, 5, 1, 1)
		if !s.vote("a", 8, 6, 7) {
			t.Error("it did not vote afterwards")
		}
	})
}

// The start of the log shows the node's lost predecessor as the only voter.
func TestAdmission_NoElectionFromReplayedConfiguration(t *testing.T) {
	for index, want := range map[uint64]raft.RaftState{0: raft.Leader, 9: raft.Candidate} {
		runScripted(t, func(t *testing.T, s *scriptedRaft) {
			s.Admission.Record.Store(&datadir.AdmissionRecord{Index: index, Term: 2})
			alone := raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{{ID: "f", Address: "f"}}})
			check(t, s.remote.AppendEntries("f", "f", &raft.AppendEntriesRequest{
				RPCHeader: headerOf("a"), Term: 2, PrevLogEntry: 1, PrevLogTerm: 1,
				Entries: []*raft.Log{{Index: 2, Term: 2, Type: raft.LogConfiguration, Data: alone}},
			}, &raft.AppendEntriesResponse{}))
			time.Sleep(10 * time.Second)
			if got := s.Instance.Load().Raft.State(); got != want {
				t.Errorf("admitted at index %d: %v, want %v", index, got, want)
			}
		})
	}
}

func TestAdmission_NoPreVoteBeforeIt(t *testing.T) {
	runScripted(t, func(t *testing.T, s *scriptedRaft) {
		s.Admission.Record.Store(&datadir.AdmissionRecord{Index: 6, Term: 5})
		for _, last := range []uint64{5, 6} {
			q := &raft.RequestPreVoteRequest{RPCHeader: headerOf("f"), Term: 6, LastLogIndex: last}
			err := s.Instance.Load().Transport.RequestPreVote("a", "a", q, &raft.RequestPreVoteResponse{})
			if errors.Is(err, datadir.ErrBeforeAdmission) != (last < 6) {
				t.Errorf("with %d entries: %v", last, err)
			}
		}
	})
}

func TestAdmission_IsStoredForOneCluster(t *testing.T) {
	f := &datadir.Dir{Root: t.TempDir(), Hooks: &failpoint.Hooks{}}
	a, err := datadir.OpenAdmission(f, "")
	check(t, err)
	check(t, a.Set(datadir.AdmissionRecord{ClusterID: "one", Index: 7, Term: 2}))
	for cluster, want := range map[string]uint64{"one": 7, "two": 0} {
		a, err := datadir.OpenAdmission(f, cluster)
		if check(t, err); a.Get().Index != want {
			t.Errorf("cluster %s: index %d, want %d", cluster, a.Get().Index, want)
		}
	}
}
