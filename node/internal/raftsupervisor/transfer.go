package raftsupervisor

import (
	"context"
	"errors"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/consensus"
)

// Transfer hands leadership over. A hand-over that times out can leave raft
// refusing every command for ever (hashicorp/raft#696), so raft is restarted then.
func (h *Supervisor) Transfer(ctx context.Context, to string) error {
	run := h.Instance.Load()
	if run == nil {
		return fsm.Errorf(fsm.CodeNoQuorum, "raft is not running")
	}
	if to == h.ID {
		return fsm.Errorf(fsm.CodeWrongState, "node %s leads already", to)
	}
	to, err := h.successor(run, to)
	if err != nil {
		return err
	}
	limit, cancel := context.WithTimeout(ctx, 2*h.Timeout+h.Timeout/2)
	defer cancel()
	defer run.Transport.Expedite(raft.ServerID(to))()
	err = run.Wait(limit, run.Raft.LeadershipTransferToServer(raft.ServerID(to), raft.ServerAddress(to)))
	_, leads := h.Leading()
	switch {
	case err == nil, !leads:
		h.Log.Info("leadership handed over", "to", to)
		return nil
	case errors.Is(err, raft.ErrNotLeader):
		return consensus.NotLeaderError()
	case errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return fsm.Errorf(fsm.CodeWrongState, "a hand-over of leadership is under way")
	}
	if !errors.Is(context.Cause(ctx), fsm.ErrClosing) {
		h.RequestRestart("leadership transfer timed out")
	}
	return fsm.Errorf(fsm.CodeUncertain, "leadership was not handed to %s: %v", to, err)
}

// successor checks to, or picks the voter that answers and has the most of the log.
func (h *Supervisor) successor(run *Instance, to string) (string, error) {
	best, bestIndex, voters := "", uint64(0), 0
	for _, s := range h.Servers() {
		id := string(s.ID)
		if id == to && s.Suffrage != raft.Voter {
			return "", fsm.Errorf(fsm.CodeWrongState, "node %s is a learner: it can't lead", to)
		}
		if id == h.ID || s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if id == to {
			return to, nil
		}
		index, _ := run.Transport.Acked(id)
		if run.Transport.Available(id, h.Timeout) && (best == "" || index > bestIndex) {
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

// Resign makes a leader stop sending, so that the other voters elect one of
// themselves. Unlike transfer it needs neither the disk nor raft's main goroutine.
// It does nothing if the others cannot form a majority: a leader that cannot write
// still renews leases.
func (h *Supervisor) Resign(cause error) {
	run := h.Instance.Load()
	term, leads := h.Leading()
	if run == nil || !leads {
		return
	}
	voters, available := h.Voters(), 0
	for _, id := range voters {
		if id != h.ID && run.Transport.Available(id, h.Timeout) {
			available++
		}
	}
	if available > len(voters)/2 {
		h.Log.Warn("resigning leadership", "term", term, "err", cause)
		run.Transport.Resigned.Store(term)
		h.Changes.Send()
	}
}

// RequestRestart asks for a restart of raft. It never blocks.
func (h *Supervisor) RequestRestart(why string) {
	select {
	case h.RestartRequests <- why:
	default:
	}
}
