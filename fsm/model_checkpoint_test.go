package fsm_test

import "github.com/miwnode/miwnode/fsm"

// This file is the reference model of checkpoints.

type modelCheckpoint struct {
	value                     string
	set, done                 bool
	token, sequence, revision uint64
	at                        int64
}

func (t *model) putCheckpoint(op *fsm.PutCheckpoint) *modelResult {
	l, c := t.leases[op.Key], t.checkpoints[op.Key]
	switch {
	case l == nil || l.token != op.Token || l.state != "held" && l.state != "transferring":
		return refusal(fsm.CodeStaleToken)
	case op.Done:
		c.done = true
	case op.Delete && l.deleted == op.Sequence && c.token != op.Token:
		return modelDone
	case !op.Delete && c.token == op.Token && c.sequence == op.Sequence && c.value == string(op.Value):
		return modelDone
	case c.token == op.Token && c.sequence >= op.Sequence, l.deleted >= op.Sequence:
		return refusal(fsm.CodeETagMismatch)
	case op.Delete:
		l.deleted = op.Sequence
		if !c.done {
			delete(t.checkpoints, op.Key)
			return modelDone
		}
		c = modelCheckpoint{done: true}
	default:
		c.value, c.set, c.token, c.sequence = string(op.Value), true, op.Token, op.Sequence
	}
	c.revision, c.at = t.index, t.stamp
	t.checkpoints[op.Key] = c
	return modelDone
}

func (t *model) deleteCheckpoint(op *fsm.DeleteCheckpoint) *modelResult {
	if _, ok := t.checkpoints[op.Key]; !ok {
		return refusal(fsm.CodeNotFound)
	}
	delete(t.checkpoints, op.Key)
	return modelDone
}

func (g *generator) checkpointOp(key string) fsm.Op {
	switch g.r.IntN(8) {
	case 0:
		return &fsm.DeleteCheckpoint{Key: key}
	case 1:
		return &fsm.PutCheckpoint{Key: key, Token: g.token(key), Done: true}
	case 2, 3:
		if g.model.version >= 13 {
			return &fsm.PutCheckpoint{Key: key, Token: g.token(key), Sequence: 1 + g.r.Uint64N(4), Delete: true}
		}
	}
	return putCheckpoint(key, g.token(key), 1+g.r.Uint64N(4), pick(g, []string{"", "a", padded(0, 100)}))
}
