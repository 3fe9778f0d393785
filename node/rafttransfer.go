package node

import (
	"context"
	"errors"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/consensus"
)

// transfer hands leadership over. A hand-over that times out can leave raft
// refusing every command for ever (hashicorp/raft#696), so raft is restarted then.
func (h *raftHost) transfer(ctx context.Context, to string) error {
	run := h.run.Load()
	if run == nil {
		return fsm.Errorf(fsm.CodeNoQuorum, "raft is not running")
	}
	if to == h.id {
		return fsm.Errorf(fsm.CodeWrongState, "node %s leads already", to)
	}
	to, err := h.successor(run, to)
	if err != nil {
		return err
	}
	limit, cancel := context.WithTimeout(ctx, 2*h.timeout+h.timeout/2)
	defer cancel()
	defer run.peers.Expedite(raft.ServerID(to))()
	err = run.wait(limit, run.raft.LeadershipTransferToServer(raft.ServerID(to), raft.ServerAddress(to)))
	_, leads := h.Leading()
	switch {
	case err == nil, !leads:
		h.log.Info("leadership handed over", "to", to)
		return nil
	case errors.Is(err, raft.ErrNotLeader):
		return consensus.NotLeaderError()
	case errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return fsm.Errorf(fsm.CodeWrongState, "a hand-over of leadership is under way")
	}
	if !errors.Is(context.Cause(ctx), fsm.ErrClosing) {
		h.wedge("leadership transfer timed out")
	}
	return fsm.Errorf(fsm.CodeUncertain, "leadership was not handed to %s: %v", to, err)
}

// successor checks to, or picks the voter that answers and has the most of the log.
func (h *raftHost) successor(run *raftRun, to string) (string, error) {
	best, bestIndex, voters := "", uint64(0), 0
	for _, s := range h.servers() {
		id := string(s.ID)
		if id == to && s.Suffrage != raft.Voter {
			return "", fsm.Errorf(fsm.CodeWrongState, "node %s is a learner: it can't lead", to)
		}
		if id == h.id || s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if id == to {
			return to, nil
		}
		index, _ := run.peers.Acked(id)
		if run.peers.Available(id, h.timeout) && (best == "" || index > bestIndex) {
			best, bestIndex = id, index
		}
	}
	switch {
	case to != "":
		return "", fsm.Errorf(fsm.CodeNotFound, "no member %s", to)
	case voters == 0:
		return "", fsm.Errorf(fsm.CodeWrongState, "there is no other voter")
	case best == "":
		return "", fsm.Errorf(fsm.CodeNoQuorum, "no other voter answers")
	}
	return best, nil
}

// resign makes a leader stop sending, so that the other voters elect one of
// themselves. Unlike transfer it needs neither the disk nor raft's main goroutine.
// It does nothing if the others cannot form a majority: a leader that cannot write
// still renews leases.
func (h *raftHost) resign(cause error) {
	run := h.run.Load()
	term, leads := h.Leading()
	if run == nil || !leads {
		return
	}
	voters, available := h.Voters(), 0
	for _, id := range voters {
		if id != h.id && run.peers.Available(id, h.timeout) {
			available++
		}
	}
	if available > len(voters)/2 {
		h.log.Warn("resigning leadership", "term", term, "err", cause)
		run.peers.Resigned.Store(term)
		h.changes.Send()
	}
}

// wedge asks for a restart of raft. It never blocks.
func (h *raftHost) wedge(why string) {
	select {
	case h.wedged <- why:
	default:
	}
}
