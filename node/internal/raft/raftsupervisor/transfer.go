package raftsupervisor

import (
	"context"
	"errors"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/node/internal/raft/rafttransport"
)

// Transfer transfers leadership to the voter to or, if to is empty, to the most up-to-date
// voter that responds. A transfer that times out can leave raft refusing every command forever
// (hashicorp/raft#696), so Transfer then requests a restart.
func (s *Supervisor) Transfer(ctx context.Context, to string) error {
	inst := s.Instance.Load()
	if inst == nil {
		return fsm.Errorf(fsm.CodeNoQuorum, "raft is not running")
	}
	if to == s.ID {
		return fsm.Errorf(fsm.CodeWrongState, "node %s is already the leader", to)
	}
	to, err := s.successor(inst, to)
	if err != nil {
		return err
	}
	limit, cancel := context.WithTimeout(ctx, s.transferTimeout()*5/2)
	defer cancel()
	defer inst.Transport.Expedite(raft.ServerID(to))()
	err = inst.Wait(limit, inst.Raft.LeadershipTransferToServer(raft.ServerID(to), raft.ServerAddress(to)))
	_, leads := s.Leading()
	switch {
	case err == nil, !leads:
		s.Log.Info("leadership transferred", "to", to)
		return nil
	case errors.Is(err, raft.ErrNotLeader):
		return protocol.NotLeaderError()
	case errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return fsm.Errorf(fsm.CodeWrongState, "a leadership transfer is in progress")
	}
	if !errors.Is(context.Cause(ctx), fsm.ErrClosing) {
		s.RequestRestart("leadership transfer timed out")
	}
	return fsm.Errorf(fsm.CodeUncertain, "leadership was not transferred to %s: %v", to, err)
}

// successor validates to or, if it is empty, picks the available voter with the longest
// acknowledged log.
func (s *Supervisor) successor(inst *Instance, to string) (string, error) {
	best, bestIndex, voters := "", uint64(0), 0
	for _, server := range s.Servers() {
		id := string(server.ID)
		if id == to && server.Suffrage != raft.Voter {
			return "", fsm.Errorf(fsm.CodeWrongState, "node %s is a learner and cannot become the leader", to)
		}
		if id == s.ID || server.Suffrage != raft.Voter {
			continue
		}
		voters++
		if id == to {
			return to, nil
		}
		index, _ := inst.Transport.Acked(id)
		if inst.Transport.Available(id, s.stretched()) && (best == "" || index > bestIndex) {
			best, bestIndex = id, index
		}
	}
	switch {
	case to != "":
		return "", fsm.Errorf(fsm.CodeNotFound, "no member %s", to)
	case voters == 0:
		return "", fsm.Errorf(fsm.CodeWrongState, "there is no other voter")
	case best == "":
		return "", fsm.Errorf(fsm.CodeNoQuorum, "no other voter responds")
	}
	return best, nil
}

// Resign makes a leader stop sending, so that the other voters elect one of themselves. Unlike
// Transfer, it needs neither the disk nor raft's main goroutine. It does nothing if the others
// cannot form a majority, because a leader that cannot write still renews leases.
func (s *Supervisor) Resign(cause error) {
	inst := s.Instance.Load()
	term, leads := s.Leading()
	if inst == nil || !leads {
		return
	}
	voters, available := s.Voters(), 0
	for _, id := range voters {
		if id != s.ID && inst.Transport.Available(id, s.stretched()) {
			available++
		}
	}
	if available > len(voters)/2 {
		s.Log.Warn("resigning leadership", "term", term, "err", cause)
		inst.Transport.Resigned.Store(term)
		s.Changes.Send()
	}
}

// Campaign starts an election now rather than after a heartbeat timeout, if this node is a voter
// that still follows in term. It reports whether it has. There is no pre-vote, so the caller must
// know that the term has no live leader.
func (s *Supervisor) Campaign(ctx context.Context, term uint64) bool {
	inst := s.Instance.Load()
	if inst == nil || !protocol.IsVoter(s.Servers(), s.ID) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, s.stretched())
	defer cancel()
	started := make(chan bool, 1)
	go func() { // raft may be waiting for the disk
		// Raft may be handling a vote request. Once it has refused this barrier, its term and
		// state reflect that.
		following := errors.Is(inst.Wait(ctx, inst.Raft.Barrier(s.stretched())), raft.ErrNotLeader) &&
			inst.Raft.CurrentTerm() == term && inst.Raft.State() == raft.Follower
		started <- following && ctx.Err() == nil && inst.Transport.Campaign() == nil
	}()
	select {
	case ok := <-started:
		return ok
	case <-ctx.Done():
		return false
	}
}

// LastEntry returns the index and the term of the last entry in the log or the newest snapshot.
func (s *Supervisor) LastEntry() (index, term uint64) {
	inst := s.Instance.Load()
	if inst == nil {
		return 0, 0
	}
	index = inst.Raft.LastIndex()
	if newest := s.Snapshots.Newest(); newest != nil && newest.Index == index {
		return index, newest.Term
	}
	return index, rafttransport.TermAt(s.Store, index)
}

// RequestRestart requests a restart of raft. It never blocks.
func (s *Supervisor) RequestRestart(why string) {
	select {
	case s.RestartRequests <- why:
	default:
	}
}
