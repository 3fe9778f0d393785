package fsm

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/internal/base/stateversion"
)

// This file marks the lost runs of a schedule that a drain or shutdown has interrupted.

// detailInterrupted is stored in the replicated state: do not reword it.
const detailInterrupted = "interrupted by a drain or shutdown"

// holderDrains reports whether the instance that holds l, or held it until this entry, is draining.
func (s *State) holderDrains(l *Lease) bool {
	holder, live := s.sessions.Get(l.SessionID)
	if !live {
		holder = s.ending
	}
	return holder != nil && holder.Draining()
}

// countsAsInterruption reports whether the run under l, whose holder was stopping, is marked as
// interrupted. It is not if an operator has also asked for its end.
func (s *State) countsAsInterruption(l *Lease) bool {
	if s.cluster.version < stateversion.InterruptedRuns || l.State == Revoked {
		return false
	}
	g, ok := s.groups.Get(SchedulesGroup)
	return !ok || g.state(strings.TrimPrefix(l.Key, SchedulesGroup+"/")).pause == nil
}

// withInterruption returns a copy of j in which the recent run i is marked as interrupted.
func (j *Job) withInterruption(i int) *Job {
	next := *j
	next.recent = slices.Clone(j.recent)
	run := &next.recent[i]
	run.Scheduled = proto.CloneOf(run.Scheduled)
	run.Scheduled.Interrupted = true
	return &next
}
