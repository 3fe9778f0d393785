package voters

import "time"

// This file sets the inputs that differ from those of 0.3.0; see TestSearch_FindsReleasedFaults.

func describeCluster(s Cluster, c scenario) Cluster {
	s.FloorFixed, s.SingleReplica, s.LearnerWait = c.minVoters > 0, c.ephemeral && c.expect == 1, 30*time.Second
	for i := range s.Members {
		s.Members[i].claim = c.reduced && s.mayBeReduced()
	}
	return s
}

func describeMember(m Member, r replica) Member {
	if m.OncePending = r.is(migrating); r.is(waited) {
		m.ReadyFor, m.LeavingFor = time.Hour, time.Hour
	}
	return m
}

// mayTimeOut reports whether a replica continues if it has waited for too long.
func mayTimeOut(s Cluster, id string) bool { return !s.MustWait(id) }
