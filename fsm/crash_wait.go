package fsm

import "time"

// This file keeps a culprit whose hold has ended from killing a voter that the quorum needs. In state
// version 16, all suspects could wait. See "Crash holds" in DESIGN.md.

const (
	// maxWait exceeds the five minutes that Kubernetes may wait before it restarts a container.
	maxWait = 6 * time.Minute
	// reportDelay allows for the time until a guard's report, or an expiry that is due, is in the log.
	reportDelay = time.Second
)

// Waits reports whether the suspects wait for the leader's ResumeSuspects. c may be nil.
func (c *CrashSearch) Waits() bool { return c != nil && c.waits }

// Delays reports whether the workload with the given lease key is a suspect that waits. c may be nil.
func (c *CrashSearch) Delays(leaseKey string) bool {
	if !c.Waits() {
		return false
	}
	_, suspect := c.Workload(leaseKey)
	return suspect
}

// WaitLimit returns the longest time that the suspects wait. It grows with the deaths, as does the delay
// with which a supervisor restarts a process, while fewer and fewer of the suspects are innocent.
func (c *CrashSearch) WaitLimit() time.Duration {
	return min(time.Duration(c.Deaths-1)*time.Minute, maxWait)
}

// beginWait modifies c, which must be a copy.
func (c *CrashSearch) beginWait(elapsed time.Duration) {
	c.holds, c.waits, c.deadline = false, true, elapsed+c.WaitLimit()
}

// waitAfterOverlap applies a rule of state version 16 to the search that follows c: once two nodes have been
// down together, each death begins a wait.
func (s *State) waitAfterOverlap(c, next *CrashSearch, dead *Session, reason EndReason) {
	if followsAnotherNode := next.Deaths > 1 && c.NodeID != dead.NodeID; followsAnotherNode && s.wasDownAtDeath(c.NodeID, dead, reason) {
		next.overlapped = true
	}
	if next.overlapped && len(next.workloads) > 0 {
		next.beginWait(s.cluster.elapsed)
	}
}

// wasDownAtDeath reports whether a node may have been down when the process of an ending session died.
// A death that cost the quorum is recorded only after the node has returned: at once if a guard reports
// it, and otherwise up to a TTL later.
func (s *State) wasDownAtDeath(nodeID string, dead *Session, reason EndReason) bool {
	delay := reportDelay
	if reason != EndCrashed {
		delay += dead.TTL
	}
	returned, ok := s.nodeSession(nodeID)
	return !ok || time.Duration(s.stamp-returned.At) < delay
}

func (s *State) resumeSuspects(op *ResumeSuspects) error {
	if err := s.checkTerm(op.Term); err != nil {
		return err
	}
	if c := s.cluster.search; !c.Waits() || c.Revision != op.Revision {
		return Errorf(CodeWrongState, "no suspects wait since the death at revision %d", op.Revision)
	}
	s.endWait()
	return nil
}

// endWait lets the suspects be granted again. The search continues.
func (s *State) endWait() {
	next := *s.cluster.search
	next.waits, next.deadline = false, s.cluster.elapsed+searchMemory
	s.setSearch(&next)
}
