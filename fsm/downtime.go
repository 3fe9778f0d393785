package fsm

import (
	"slices"
	"time"

	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

// MaxRecordedGrants limits the grants in one [RecordRuns].
const MaxRecordedGrants = 1024

// DowntimeKind says what is known about the downtime before a grant. It is zero if there is no
// earlier grant, or if the cluster's state version does not record runs.
type DowntimeKind uint8

// Kinds of downtime.
const (
	DowntimeUnknown  DowntimeKind = 1 // a start or a stop has not been recorded
	DowntimeMeasured DowntimeKind = 2
	DowntimeAtMost   DowntimeKind = 3 // the earlier holder could not report when its work stopped
	DowntimeAtLeast  DowntimeKind = 4 // a client's grant or release stands in for its start or stop
	DowntimeIdle     DowntimeKind = 5 // there was none, because nobody wanted the key
)

// String returns the name used in the HTTP API, or "" for the zero value.
func (k DowntimeKind) String() string {
	switch k {
	case 0:
		return ""
	case DowntimeMeasured:
		return "measured"
	case DowntimeAtMost:
		return "upper_bound"
	case DowntimeAtLeast:
		return "lower_bound"
	case DowntimeIdle:
		return "idle"
	}
	return "unknown"
}

// instant is the stored form of fsmpb.Instant. The zero value means none.
type instant struct {
	clock    uint64
	ns, wall int64
}

// since returns t - u, by the shared clock if both are readings of the same one.
func (t instant) since(u instant) time.Duration {
	if t.clock == u.clock {
		return time.Duration(t.ns - u.ns)
	}
	return time.Duration(t.wall - u.wall)
}

// runTimes is the stored form of fsmpb.RunTimes. It is immutable and always has a start.
type runTimes struct {
	started, stopped instant
	bound, assumed   bool
}

func (r *runTimes) hasStop() bool { return r.stopped != instant{} }

// with returns r with the reported times added. r may be nil.
func (r *runTimes) with(report *fsmpb.RunTimes) *runTimes {
	if r == nil {
		return runTimesOf(report)
	}
	stopped := instantOf(report.Stopped)
	if report.Stopped == nil || r.hasStop() && (!r.bound || report.Bound && stopped.since(r.stopped) <= 0) {
		return r
	}
	return &runTimes{started: r.started, stopped: stopped, bound: report.Bound, assumed: r.assumed}
}

const (
	// maxSkipped limits how many grants without a known run downtime looks past.
	maxSkipped = 64
	// shortGrant is the longest grant whose start is a useful bound for its stop. A holder that
	// dies before its next keep-alive leaves no other.
	shortGrant = time.Minute
)

// idleBetween reports whether nobody wanted a key between two consecutive grants.
func idleBetween(former, next *LedgerEntry) bool {
	switch note := former.Note; {
	case former.EndedRevision == next.GrantedRevision: // the next holder was waiting
		return false
	case former.EndReason == EndMoved:
		return note.By == ByPause || note.By == ByGroup && note.Reason == "unwanted"
	}
	return (former.class == otherGrant || former.class == lockGrant) && former.endedCleanly()
}

// downtime returns how long no work ran before the runs in next. earlier holds the key's
// preceding grants, oldest first.
func downtime(earlier []*LedgerEntry, next *runTimes) (time.Duration, DowntimeKind) {
	if next == nil {
		return 0, DowntimeUnknown
	}
	stopped, kind := lastStop(earlier[max(0, len(earlier)-maxSkipped):])
	d := next.started.since(stopped)
	switch {
	case stopped == instant{}, d < 0: // negative if wall clocks disagree, or if the runs overlapped
		return 0, DowntimeUnknown
	case kind == DowntimeAtMost:
		return d + d/19, kind // a clock may be 5% slow
	case next.assumed:
		return d, DowntimeAtLeast
	}
	return d, kind
}

// lastStop returns when work last ran under one of the grants, or the zero instant if that is
// unknown, and what kind of downtime follows from it.
func lastStop(grants []*LedgerEntry) (stopped instant, kind DowntimeKind) {
	for i, e := range slices.Backward(grants) {
		switch r := e.runs; {
		case r == nil: // it did not run, or its node died before it could report that it did
		case !r.hasStop() && !r.assumed && e.EndReason.Died() && time.Duration(e.EndedAt-e.GrantedAt) <= shortGrant:
			return r.started, DowntimeAtMost
		case !r.hasStop():
			return instant{}, DowntimeUnknown
		case r.bound && r.stopped.since(r.started) < 0:
			if !r.assumed {
				return r.started, DowntimeAtMost
			}
			stopped = r.stopped // a client that was last heard before its grant may never have run
		case r.bound, i < len(grants)-1:
			return r.stopped, DowntimeAtMost
		case r.assumed:
			return r.stopped, DowntimeAtLeast
		default:
			return r.stopped, DowntimeMeasured
		}
	}
	return stopped, DowntimeAtMost
}

func checkRecordRuns(op *RecordRuns) error {
	if n := len(op.Grants); n == 0 || n > MaxRecordedGrants {
		return invalid("grants", "has %d entries, must have 1 to %d", n, MaxRecordedGrants)
	}
	for _, g := range op.Grants {
		if err := first(checkKey(g.GetKey()), checkNonZero("token", g.GetToken())); err != nil {
			return err
		}
		started, stopped := g.Times.GetStarted(), g.Times.GetStopped()
		if started == nil && stopped == nil {
			return invalid("times", "must have a start or a stop")
		}
		if started != nil && started.Clock == 0 || stopped != nil && stopped.Clock == 0 {
			return invalid("clock", "must not be 0")
		}
	}
	return nil
}

// recordRuns adds the times to leases and ledger entries. It emits no event and wakes no holder.
func (s *State) recordRuns(op *RecordRuns) {
	past := make(map[uint64][]*fsmpb.GrantRuns, len(op.Grants)) // by token
	for _, g := range op.Grants {
		l, ok := s.leases.Get(g.Key)
		if !ok || l.Token != g.Token || l.State == Barred {
			past[g.Token] = append(past[g.Token], g)
			continue
		}
		next := *l
		next.runs = l.runs.with(g.Times)
		s.putLease(&next)
	}
	if len(past) == 0 {
		return
	}
	// Reports follow the end of a grant closely, so a scan of all rings in step is short.
	var edit [numClasses]func(int) *LedgerEntry
	for depth, more := 1, true; more && len(past) > 0; depth++ {
		more = false
		for class := range s.ledger {
			r := &s.ledger[class]
			i := r.len() - depth
			if more = more || i > 0; i < 0 || !r.at(i).EndReason.ends() {
				continue
			}
			e := r.at(i)
			for _, g := range past[e.Token] {
				if g.Key != e.Key {
					continue
				}
				if edit[class] == nil {
					edit[class] = r.editor()
				}
				e = edit[class](i)
				e.runs = e.runs.with(g.Times)
			}
			delete(past, e.Token)
		}
	}
}

func (r *runTimes) record() *fsmpb.RunTimes {
	if r == nil {
		return nil
	}
	return &fsmpb.RunTimes{Started: r.started.record(), Stopped: r.stopped.record(), Bound: r.bound, Assumed: r.assumed}
}

// runTimesOf returns nil if r has no start.
func runTimesOf(r *fsmpb.RunTimes) *runTimes {
	if r.GetStarted() == nil {
		return nil
	}
	return &runTimes{started: instantOf(r.Started), stopped: instantOf(r.Stopped), bound: r.Bound, assumed: r.Assumed}
}

func (t instant) record() *fsmpb.Instant {
	if t == (instant{}) {
		return nil
	}
	return &fsmpb.Instant{Clock: t.clock, Ns: t.ns, Wall: t.wall}
}

func instantOf(t *fsmpb.Instant) instant { return instant{t.GetClock(), t.GetNs(), t.GetWall()} }
