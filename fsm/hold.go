package fsm

import "time"

// HoldLeft returns an upper bound on what is left of the minimum hold: the time that the leader
// last recorded. It is 0 if the grant has no minimum hold, or if the hold has ended.
func (l *Lease) HoldLeft() time.Duration { return milliseconds(int64(l.holdLeftMs)) }

func (s *State) recordHold(op *RecordHold) error {
	if err := s.checkTerm(op.Term); err != nil {
		return err
	}
	l, ok := s.leases.Get(op.Key)
	if !ok || l.holdLeftMs == 0 {
		return Errorf(CodeNotFound, "the key has no minimum hold")
	}
	if l.Token != op.Token {
		return staleToken(op.Token, l.Token)
	}
	s.shortenHold(l, uint32(op.LeftMs))
	return nil
}

// shortenHold leaves at most leftMs of l's minimum hold, and frees the key if nothing else bars
// it. It returns the changed lease.
func (s *State) shortenHold(l *Lease, leftMs uint32) *Lease {
	next := *l
	next.holdLeftMs = min(l.holdLeftMs, leftMs)
	s.outcome.Holds = append(s.outcome.Holds, l.Key)
	if next.State == Barred {
		s.updateBar(&next, false)
	} else {
		s.putLease(&next)
	}
	return &next
}

// revokeHold ends the minimum hold of a barred key. A lock delay continues.
func (s *State) revokeHold(l *Lease, op *Revoke) error {
	if l.Token != op.Token {
		return staleToken(op.Token, l.Token)
	}
	s.emit(Event{Type: EventLeaseRevoked, Key: l.Key, Token: l.Token, Who: l.Who, Note: noteOf(op.By, op.Reason, "")})
	s.touchLease(l)
	s.shortenHold(l, 0)
	return nil
}
