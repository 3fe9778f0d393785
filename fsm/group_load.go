package fsm

import "slices"

// MaxLoad is the highest rate that a workload can report. It keeps sums and squares of loads finite.
const MaxLoad = 1e100

// Load is what the owners of a workload have measured.
type Load struct {
	Rate      float64 // per second, in a unit that the group's members agree on
	BurstyFor uint32  // if the workload is idle most of the time, the seconds that Rate stands for
	Measured  bool    // if it is not set, neither are the other fields
}

// HasReporter reports whether a member of the group has reported loads.
func (g *Group) HasReporter() bool { return g.group.hasReporter() }

func (g *group) hasReporter() (found bool) {
	g.members.Scan(func(_ string, m *Member) bool {
		found = m.Reports
		return !found
	})
	return found
}

func checkReportLoads(op *ReportLoads) error {
	if len(op.Loads) > MaxWorkloads {
		return invalid("loads", "has %d entries, at most %d are allowed", len(op.Loads), MaxWorkloads)
	}
	for _, l := range op.Loads {
		if err := first(checkWorkloadKey(l.GetWorkload()), checkNonZero("token", l.GetToken())); err != nil {
			return err
		}
		if !(l.Rate >= 0 && l.Rate <= MaxLoad) {
			return invalid("rate", "must be between 0 and %g", MaxLoad)
		}
		if l.Unknown && (l.Rate != 0 || l.BurstyFor != 0) {
			return invalid("rate", "must not be set if the load is unknown")
		}
	}
	return first(checkGroupName(op.Group), checkID("session_id", op.SessionId))
}

func (s *State) reportLoads(op *ReportLoads) error {
	sess, err := s.liveSession(op.SessionId)
	if err != nil {
		return err
	}
	g, err := s.group(op.Group)
	if err != nil {
		return err
	}
	m, member := g.memberOf(sess)
	if !member {
		return Errorf(CodeWrongState, "instance %s is not a member of the group", sess.InstanceID)
	}
	g = s.mutableGroup(g)
	measures := len(op.Loads) == 0 || slices.ContainsFunc(op.Loads, func(r *LoadReport) bool { return !r.Unknown })
	if measures && !m.Reports {
		next := *m
		next.Reports = true
		g.members.Set(joinOrder(sess.Opening), &next)
	}
	for _, r := range op.Loads {
		l, held := s.leases.Get(WorkloadKey(g.Name, r.Workload))
		current := held && l.Group == g.Name && l.Token == r.Token && l.SessionID == sess.ID
		if current && s.tracksWorkload(g, r.Workload) && s.hasStateRoom(g) {
			next := g.stateOf(r.Workload)
			next.load = Load{Rate: r.Rate, BurstyFor: r.BurstyFor, Measured: !r.Unknown}
			s.setState(g, next)
			g.LoadsRevision = s.cluster.revision
		}
	}
	s.touchGroup(g)
	return nil
}

func (s *State) forgetLoads(op *ForgetLoads) error {
	g, err := s.group(op.Group)
	if err != nil {
		return err
	}
	if g.hasReporter() {
		return Errorf(CodeWrongState, "a member of the group reports loads")
	}
	if g.LoadsRevision == 0 {
		return nil
	}
	for _, st := range valuesOf(g.states) {
		next := *st
		next.load = Load{}
		s.setState(g, &next)
	}
	s.raiseInputs(g).LoadsRevision = 0
	return nil
}
