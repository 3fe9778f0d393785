package fsm

import "google.golang.org/protobuf/proto"

// Refusal returns the result with which the state would refuse c at the state version that c needs,
// or nil. A node calls it before it ends the upgrade delay for c, because that cannot be undone. c must
// be valid. The result is defined only if c needs a version above 12, or creates a worker.
func (v *View) Refusal(c *Command) *Result {
	// s shares its memory with v, so nothing below may change a table.
	s := &State{tables: v.tables, term: v.cluster.leaderTerm, author: shareOf(c.ClientRole)}
	s.cluster.version = max(s.cluster.version, CommandNeeds(c))
	op, r := OpOf(c), &Result{Revision: v.Revision()}
	var err error
	if c.IdempotencyKey != "" {
		var e *idempotencyEntry
		if e, err = s.firstUse(c); e != nil {
			if e.cached.result.Code == 0 {
				return nil
			}
			return proto.CloneOf(e.cached.result)
		}
		err = first(err, s.checkKeyCount(op))
	}
	if err = first(err, s.checkState(op)); err == nil {
		return nil
	}
	s.refuse(r, err)
	return r
}

// checkState is the part of dispatch that refuses a command, for those that end the upgrade delay
// or whose refusal need not wait for it.
func (s *State) checkState(op Op) (err error) {
	switch op := op.(type) {
	case *PutCheckpoint:
		former, _ := s.checkpoints.Get(op.Key)
		_, err = s.checkpointWriter(op, former)
	case *PauseSingleton:
		err = s.checkPauseChange(op)
	case *PatchCatalog:
		_, err = s.patched(op)
	case *CreateWorker:
		err = s.checkWorkerName(op.Name)
	case *ReloadWorker:
		_, _, err = s.reloaded(op)
	case *RecordJob:
		_, _, err = s.recordedRun(op)
	case *TriggerSchedule:
		_, err = s.triggerable(op)
	}
	return err
}
