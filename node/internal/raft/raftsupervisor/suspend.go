package raftsupervisor

import (
	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/recovery"
)

// Suspend stops raft until Resume, and returns the log as raft has left it. The log is nil if raft
// was not running.
func (s *Supervisor) Suspend() (*nodepb.SurvivorLog, error) {
	s.starting.Lock()
	defer s.starting.Unlock()
	inst := s.Instance.Load()
	s.suspended.Store(true)
	if err := s.stopLocked(raftRestartLimit); err != nil || inst == nil {
		return nil, err
	}
	return s.describeLog(inst)
}

// Resume starts raft after Suspend, unless it has been stopped for good.
func (s *Supervisor) Resume() error {
	s.starting.Lock()
	defer s.starting.Unlock()
	defer s.suspended.Store(false)
	if s.closed || !s.suspended.Load() {
		return nil
	}
	return s.startLocked()
}

// DescribeLog returns the position and the configuration of the log.
func (s *Supervisor) DescribeLog() (*nodepb.SurvivorLog, error) {
	inst := s.Instance.Load()
	if inst == nil {
		return nil, raft.ErrRaftShutdown
	}
	return s.describeLog(inst)
}

func (s *Supervisor) describeLog(inst *Instance) (*nodepb.SurvivorLog, error) {
	var last raft.Log
	index, err := s.Store.LastIndex()
	if err == nil && index > 0 {
		err = s.Store.ReadDurable(index, &last)
	}
	if err != nil {
		return nil, err
	}
	if snap := s.Snapshots.Newest(); snap != nil && (snap.Index >= last.Index || snap.Term > last.Term) {
		last.Index, last.Term = snap.Index, snap.Term
	}
	log := &nodepb.SurvivorLog{
		Floor: recovery.Floor(s.Machine.View().Cluster().ID), LastTerm: last.Term, LastIndex: last.Index,
		Term: max(inst.Raft.CurrentTerm(), s.Admission.Get().Term), MayVote: last.Index >= s.Admission.Get().Index, Voters: map[string]string{},
	}
	servers := inst.Raft.GetConfiguration().Configuration().Servers
	for _, server := range servers {
		if id := string(server.ID); server.Suffrage == raft.Voter {
			log.Voters[id] = protocol.DirectoryOf(servers, id)
		}
	}
	return log, nil
}
