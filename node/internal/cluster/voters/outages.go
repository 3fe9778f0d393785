package voters

import "time"

const (
	// restartGrace is how long a voter that announced its stop may take to come back.
	restartGrace = 5 * time.Minute
	// lagGrace is how long a voter that responds may take to catch up.
	lagGrace = time.Minute
	// outageRepeat is the time between two reports of one voter.
	outageRepeat = time.Minute
)

// Outage is a period in which a voter does not count toward the quorum.
type Outage struct {
	Member    // as last observed
	Since     time.Time
	Announced bool // it began with a graceful stop

	reported time.Time
}

// Outages tracks the current outages by node ID, to tell a failure from a restart.
type Outages map[string]*Outage

// Update returns the outages that an operator should hear of now, and the members whose
// reported outage has ended. A member that has lost its vote meanwhile is reported at most once.
func (all Outages) Update(s Cluster, now time.Time) (due []Outage, ended []string) {
	for id := range all {
		if _, member := s.Member(id); !member {
			delete(all, id)
		}
	}
	for _, m := range s.Members {
		o := all[m.ID]
		switch {
		case m.Healthy():
			if o != nil && !o.reported.IsZero() {
				ended = append(ended, m.ID)
			}
			delete(all, m.ID)
			continue
		case o == nil && !m.Voter:
			continue
		case o == nil:
			o = &Outage{Since: now}
			all[m.ID] = o
		}
		// The announcement also covers the next start, until that has caught up.
		o.Member, o.Announced = m, o.Announced || m.Leaving || m.Left
		if o.isDue(now, s.FailAfter) {
			o.reported = now
			due = append(due, *o)
		}
	}
	return due, ended
}

func (o *Outage) isDue(now time.Time, failAfter time.Duration) bool {
	switch lasted := now.Sub(o.Since); {
	case !o.reported.IsZero():
		return o.Voter && now.Sub(o.reported) >= outageRepeat
	case o.Announced:
		return o.Voter && lasted >= restartGrace
	default:
		return o.UnreachableFor >= failAfter || lasted >= lagGrace
	}
}
