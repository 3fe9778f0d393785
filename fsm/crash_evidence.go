package fsm

import (
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/base/stateversion"
)

// This file weighs the evidence against the only suspect of a search, from state version 17 on: a panic
// in one of its goroutines, a stall, or else the deaths themselves. See "Crash holds" in DESIGN.md.

const (
	// maxNamed limits the keys for which a search keeps evidence.
	maxNamed = 64
	// Unrelated deaths can follow one workload by chance, but less so the more there are. Elimination
	// confirms nothing before shortSearch deaths, and needs one death less alone from longSearch on.
	shortSearch = 5
	longSearch  = 9
)

// usesEvidence reports whether the search follows the rules of state version 17.
func (s *State) usesEvidence() bool { return s.cluster.version >= stateversion.CrashEvidence }

// notePanic makes the work whose panic has ended a node's last process the only suspect. sess is the
// session of that node's next process. The death itself is noted when the earlier session ends.
func (s *State) notePanic(sess *Session, leaseKey string) {
	c := s.cluster.search
	if c == nil {
		c = &CrashSearch{appVersion: sess.label("version")}
	}
	// Once a culprit is confirmed, its deaths suffice, and a report can arrive minutes after the one it is about.
	keepsCulprit := c.Culprit == leaseKey || c.holds || c.waits && c.Culprit != ""
	if keepsCulprit || sess.label(CrashHoldLabel) == "off" {
		return
	}
	next := &CrashSearch{
		Deaths: 1, NodeID: sess.NodeID, Revision: s.cluster.revision,
		named: c.named, appVersion: c.appVersion, deadline: s.cluster.elapsed + searchMemory,
	}
	if c.Suspects(leaseKey) {
		next.Deaths, next.NodeID, next.Revision = c.Deaths, c.NodeID, c.Revision
	}
	if s.isWorkloadKey(leaseKey) {
		next.workloads = []uint64{textHash(leaseKey)}
		next.name(leaseKey)
	} else {
		next.singletons = []uint64{textHash(leaseKey)}
	}
	s.setSearch(next)
	if next.Culprit != "" {
		s.holdCulprit()
	}
}

// isWorkloadKey reports whether a lease key is that of a workload, and not of a singleton.
func (s *State) isWorkloadKey(leaseKey string) bool {
	name, workload, _ := strings.Cut(leaseKey, "/")
	g, known := s.groups.Get(name)
	return known && checkWorkloadKey(workload) == nil && s.tracksWorkload(g, workload)
}

// name records evidence against the only suspect, which is a workload. The second time confirms it.
// It modifies c, which must be a copy.
func (c *CrashSearch) name(leaseKey string) {
	hash := textHash(leaseKey)
	if !slices.Contains(c.named, hash) {
		c.named = append(slices.Clone(c.named[max(0, len(c.named)+1-maxNamed):]), hash)
		return
	}
	c.confirm(leaseKey)
}

// confirm makes the only suspect the culprit, whose first hold is due. It modifies c, which must be a copy.
func (c *CrashSearch) confirm(leaseKey string) {
	c.Culprit, c.Deaths = leaseKey, max(c.Deaths, 2)
	c.soleDeaths, c.refuted = confirmingDeaths, 0
}

// eliminationConfirms reports whether the deaths alone confirm the only suspect.
func (c *CrashSearch) eliminationConfirms() bool {
	needed := confirmingDeaths + c.refuted
	if c.Deaths >= longSearch {
		needed--
	}
	return c.Deaths >= shortSearch && c.soleDeaths >= needed
}

// weighDeath decides whether next, the search that follows c, has a culprit. running is the work of the
// node that has died.
func (s *State) weighDeath(c, next *CrashSearch, running []*Lease) {
	next.Culprit, next.overlapped = "", false
	if len(next.workloads) != 1 || len(next.singletons) != 0 {
		return
	}
	l := running[slices.IndexFunc(running, func(l *Lease) bool { return next.Suspects(l.Key) })]
	switch {
	case c != nil && c.Culprit == l.Key:
		next.Culprit, next.soleDeaths = l.Key, c.soleDeaths+1 // every hold is longer, wherever the culprit has run
	case s.hasStalled(l):
		next.name(l.Key)
	case s.plannerCanMove(l) && next.eliminationConfirms():
		next.confirm(l.Key)
	}
}

// plannerCanMove reports whether a planner can keep the workload under l apart from the nodes that
// die for another reason.
func (s *State) plannerCanMove(l *Lease) bool {
	g, _ := s.groups.Get(l.Group)
	return g != nil && g.Settings.SeparatesSuspects() && g.state(workloadOf(l)).pin == nil
}

// SeparatesSuspects reports whether the planner may pin the suspects of a crash search. That would break
// the rules of the assigner primary, or of a custom one.
func (s Settings) SeparatesSuspects() bool {
	return s.Assigner != AssignPrimary && s.Assigner != AssignCustom
}

func (s *State) hasStalled(l *Lease) bool { return l.Stuck != nil && s.isStall(l.Stuck.Detail) }

// grantedAfterDeath reports whether the process of an expiring session was dead when it was granted l. Its
// last keep-alive is a TTL old, and it would have sent another within a quarter of that.
func (s *State) grantedAfterDeath(l *Lease, sess *Session, reason EndReason) bool {
	return s.usesEvidence() && reason == EndExpired && time.Duration(s.stamp-l.AcquiredAt) < sess.TTL*3/4
}
