// Package loadreport turns the samples of a group's member into reports for the replicated state. It
// serves the members in a node's process and those that use the HTTP API.
package loadreport

import (
	"math"
	"slices"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/meter"
	"github.com/miwnode/miwnode/internal/base/stateversion"
)

const (
	// A member reports if its sum is off by netDrift, or if the errors of its workloads add up to
	// grossDrift. Both are fractions of its stored load or of the mean member's, whichever is larger.
	netDrift   = 0.04
	grossDrift = 0.3
	// perCommand is how many loads with the longest key fit into a command.
	perCommand = 2000
)

// Sample is the load that a run has added since the previous sample, or since its grant.
type Sample struct {
	Workload string
	Token    uint64
	Amount   *float64     // nil if the run has reported nothing, not even 0
	Seconds  float64      // the length of that time; positive
	Meter    *meter.Meter // kept from sample to sample; the zero value for a new grant
}

// Commands adds the samples of all workloads of a member to their meters, and returns what the member
// should propose. That is nothing while the stored loads are close enough.
func Commands(v *fsm.View, group, sessionID string, samples []Sample) (ops []*fsm.ReportLoads) {
	g, known := v.Group(group)
	sess, live := v.Session(sessionID)
	if !known || !live {
		return nil
	}
	m, member := g.Member(sess.InstanceID)
	if !member {
		return nil
	}
	loads, d := measure(g, sessionID, samples, v.Cluster().Version >= stateversion.LoadExpiry)
	reports := m.Reports || slices.ContainsFunc(samples, func(s Sample) bool { return s.Amount != nil })
	if !reports { // it has only inherited the known loads, and must not keep them from being forgotten
		loads = slices.DeleteFunc(loads, func(l *fsm.LoadReport) bool { return !l.Unknown })
	}
	// The mean takes a pass over the whole group, so it is computed last.
	if d.changesKnown || d.exceeds(d.stored) && d.exceeds(meanLoad(g)) {
		for part := range slices.Chunk(loads, perCommand) {
			ops = append(ops, &fsm.ReportLoads{Group: group, SessionId: sessionID, Loads: part})
		}
	}
	if len(ops) == 0 && reports && !m.Reports { // the stored loads are forgotten unless a member reports
		ops = append(ops, &fsm.ReportLoads{Group: group, SessionId: sessionID})
	}
	return ops
}

// drift is the difference between the measured and the stored loads of a member.
type drift struct {
	stored, net, gross float64
	changesKnown       bool // a workload has its first load, or its load has expired
}

func (d drift) exceeds(base float64) bool {
	return math.Abs(d.net) > netDrift*base || d.gross > grossDrift*base
}

// measure adds the samples to their meters, and returns the loads that are known. With expires, it
// also returns the stored loads that no longer are.
func measure(g *fsm.Group, sessionID string, samples []Sample, expires bool) (loads []*fsm.LoadReport, d drift) {
	loads = make([]*fsm.LoadReport, 0, len(samples))
	var neighbors uint64 // tokens only grow, so their sum changes with the member's grants
	for _, s := range samples {
		neighbors += s.Token
	}
	for _, s := range samples {
		w, wanted := g.Workload(s.Workload)
		if owned := wanted && w.Lease != nil && w.Lease.Token == s.Token && w.Lease.SessionID == sessionID; !owned {
			continue
		}
		s.update(w.Load, neighbors)
		switch {
		case s.Meter.Known():
			rate := min(max(s.Meter.Average, 0), fsm.MaxLoad) // rounding
			loads = append(loads, &fsm.LoadReport{Workload: s.Workload, Token: s.Token, Rate: rate, BurstyFor: s.Meter.BurstyFor()})
			d.stored += w.Load.Rate
			d.net += rate - w.Load.Rate
			d.gross += math.Abs(rate - w.Load.Rate)
			d.changesKnown = d.changesKnown || !w.Load.Measured
		case s.Meter.Expired() && w.Load.Measured && expires:
			loads = append(loads, &fsm.LoadReport{Workload: s.Workload, Token: s.Token, Unknown: true})
			d.changesKnown = true
		}
	}
	return loads, d
}

// update adds the sample to its meter.
func (s Sample) update(stored fsm.Load, neighbors uint64) {
	if s.Meter.Age == 0 && stored.Measured {
		s.Meter.Resume(stored.Rate, stored.BurstyFor)
	}
	s.Meter.SetNeighbors(neighbors)
	if s.Amount == nil {
		s.Meter.Skip(s.Seconds)
	} else {
		s.Meter.Add(min(*s.Amount, fsm.MaxLoad*s.Seconds), s.Seconds)
	}
}

// meanLoad returns the stored load of the mean member.
func meanLoad(g *fsm.Group) (sum float64) {
	for w := range g.Workloads("") {
		sum += w.Load.Rate
	}
	return sum / float64(g.MemberCount())
}
