package schedule

import (
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// handover is how long a slot counts as taken after its run has ended. A slot has no open run until
// the next claim is committed, which is much of the time if the runs are short.
const handover = 10 * time.Second

// Occupancy infers from the runs in a View which schedules wait for a slot, because a schedule that
// waits writes nothing. It is not safe for concurrent use.
type Occupancy struct {
	view  *fsm.View
	now   time.Time
	taken map[string]map[string]int // by table and instance ID; counted on first use
}

// NewOccupancy returns the Occupancy of v at the given time.
func NewOccupancy(v *fsm.View, now time.Time) *Occupancy {
	return &Occupancy{v, now, map[string]map[string]int{}}
}

// Waiting reports whether s has a run to start, but its owner has no free slot for it.
func (o *Occupancy) Waiting(s Status) bool {
	if s.Owner == nil || s.Pause != nil || s.running() {
		return false
	}
	d := s.options(o.view)
	if d.MaxConcurrent <= 0 {
		return false
	}
	st := s.Job.Schedule
	due := !s.Next.IsZero() && !s.Next.Add(d.offset(o.view.Cluster().ID)).After(o.now)
	ready := due || st.TriggeredAt != 0 || d.retriesLost(st.LostRun)
	if st.FailedRun != nil {
		ready = st.RetryAt <= o.now.UnixNano()
	}
	table, _, _ := strings.Cut(s.Name, "/")
	return ready && o.slotsTaken(table)[s.Owner.InstanceID] >= d.MaxConcurrent
}

// slotsTaken returns the number of a table's slots that are taken, by instance ID.
func (o *Occupancy) slotsTaken(table string) map[string]int {
	if taken, ok := o.taken[table]; ok {
		return taken
	}
	taken := map[string]int{}
	for job := range o.view.Jobs(fsm.WorkloadKey(fsm.SchedulesGroup, table+"/"), "") {
		l, held := o.view.Lease(job.Key)
		run := lastRun(job)
		if run != nil && (run.EndedAt == 0 || o.now.Sub(time.Unix(0, run.EndedAt)) < handover || held && l.Stuck != nil) {
			taken[run.Who.InstanceID]++
		}
	}
	o.taken[table] = taken
	return taken
}
