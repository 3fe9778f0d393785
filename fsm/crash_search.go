package fsm

import (
	"fmt"
	"hash/fnv"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/base/stateversion"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

// This file finds a workload that kills its process, and holds it back. See "Crash holds" in DESIGN.md.

const (
	// ByCrashHold is the Mark.By of a pause that holds back a workload because it kills its process.
	ByCrashHold = "crash-hold"
	// CrashHoldLabel is a label of a session. If its value is "off", the death of that session
	// causes no hold.
	CrashHoldLabel = "crash-hold"

	confirmingDeaths = 3 // as the only suspect, each on another node than the one before
	maxRefuted       = 3 // searches in a row, after which none starts for searchMemory
	searchMemory     = 10 * time.Minute
	maxSuspects      = 100_000 // so that the search fits into a snapshot record
)

var holdTimes = [...]time.Duration{time.Minute, 4 * time.Minute, 16 * time.Minute}

// CrashSearch holds the suspects: the work that was running at each of the recent deaths of a
// node's process. It is immutable.
type CrashSearch struct {
	Deaths   int
	NodeID   string // of the last death
	Revision uint64 // of the last death
	// Culprit is the lease key of the only suspect, once that is a workload and is confirmed.
	Culprit string

	workloads  []uint64 // hashes of the suspects' lease keys, sorted
	singletons []uint64
	named      []uint64 // hashes of the workloads that evidence has named, oldest first
	soleDeaths int      // deaths with one suspect, each on another node than the one before
	refuted    int      // earlier searches in this series of deaths
	appVersion string
	overlapped bool          // a node has died while the one before was still down; only in state version 16
	holds      bool          // Culprit is paused
	waits      bool          // the suspects are not granted until the leader has checked the voters
	deadline   time.Duration // the end of the hold, of the wait or else of the search, on cluster.elapsed
}

// CrashSearch returns the current search, or nil if there are no suspects.
func (v *View) CrashSearch() *CrashSearch {
	if c := v.cluster.search; c != nil && c.suspects() > 0 {
		return c
	}
	return nil
}

// TimeLeft returns how long the hold, the wait or else the search continues after the revision of v. The
// first entry after that time ends it.
func (c *CrashSearch) TimeLeft(v *View) time.Duration { return c.deadline - v.cluster.elapsed }

// Workload returns the position of a workload among those that are suspects.
func (c *CrashSearch) Workload(leaseKey string) (position int, suspect bool) {
	return slices.BinarySearch(c.workloads, textHash(leaseKey))
}

// Suspects reports whether the workload or singleton with the given lease key is a suspect.
func (c *CrashSearch) Suspects(leaseKey string) bool {
	_, workload := c.Workload(leaseKey)
	_, singleton := slices.BinarySearch(c.singletons, textHash(leaseKey))
	return workload || singleton
}

func (c *CrashSearch) suspects() int { return len(c.workloads) + len(c.singletons) }

// CrashHold returns the pause that holds the workload back because it kills its process, or nil.
func (w *Workload) CrashHold() *Mark {
	if w.Pause.isCrashHold() {
		return w.Pause
	}
	return nil
}

func (m *Mark) isCrashHold() bool { return m != nil && m.By == ByCrashHold }

func textHash(text string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(text))
	return h.Sum64()
}

// after returns the search that follows c when a node dies while it runs the given work. c may be nil.
func (c *CrashSearch) after(nodeID string, running []*Lease) *CrashSearch {
	next := &CrashSearch{}
	if c != nil {
		next.named = c.named
		suspects := slices.DeleteFunc(slices.Clone(running), func(l *Lease) bool { return !c.Suspects(l.Key) })
		if len(suspects) == 0 {
			next.refuted = c.refuted + 1
		} else {
			running = suspects
			next.Deaths, next.NodeID, next.soleDeaths, next.refuted = c.Deaths, c.NodeID, c.soleDeaths, c.refuted
			next.overlapped = c.overlapped
		}
	}
	if next.refuted == maxRefuted || len(running) > maxSuspects {
		return next
	}
	for _, l := range running {
		if l.Group != "" {
			next.workloads = append(next.workloads, textHash(l.Key))
		} else {
			next.singletons = append(next.singletons, textHash(l.Key))
		}
	}
	slices.Sort(next.workloads)
	slices.Sort(next.singletons)
	if len(running) == 1 && nodeID != next.NodeID {
		next.soleDeaths++
	}
	next.Deaths, next.NodeID = next.Deaths+1, nodeID
	if next.earlierHolds() >= 0 && running[0].Group != "" {
		next.Culprit = running[0].Key
	}
	return next
}

// earlierHolds is negative until the only suspect is confirmed. Each refuted search asks for one more death.
func (c *CrashSearch) earlierHolds() int { return c.soleDeaths - confirmingDeaths - c.refuted }

// noteDeath advances the search if an ending session is that of a node that has died. A node that dies
// while it drains was probably killed for taking too long. It reports whether the death confirms a culprit.
func (s *State) noteDeath(sess *Session, reason EndReason) (confirmed bool) {
	died := reason.Died() && !sess.Client && sess.InstanceID != "" && !sess.Draining()
	gaveUp := s.cluster.search != nil && s.cluster.search.refuted == maxRefuted
	if !died || gaveUp || s.cluster.version < stateversion.CrashHolds || sess.label(CrashHoldLabel) == "off" {
		return false
	}
	c := s.cluster.search
	awaitsRetry := c.Waits() && c.Culprit != ""
	if g, _ := s.heldCulprit(); g != nil || awaitsRetry {
		if s.usesEvidence() && sess.holds(c.Culprit) { // evidence has been faster than the news of this death
			return false
		}
		// The suspect is kept. A new search after every unrelated crash would cost many more deaths.
		s.endHold("a node died without it")
		return false
	}
	running := s.runningWork(sess, reason)
	next := c.after(sess.NodeID, running)
	next.Revision, next.appVersion, next.deadline = s.cluster.revision, sess.label("version"), s.cluster.elapsed+searchMemory
	if s.usesEvidence() {
		s.weighDeath(c, next, running)
	} else {
		s.waitAfterOverlap(c, next, sess, reason)
	}
	s.setSearch(next)
	return next.Culprit != ""
}

// runningWork returns the leases of the work that may have killed a session's process. If runs had
// stalled, the process has exited because of those.
func (s *State) runningWork(sess *Session, reason EndReason) []*Lease {
	if sess.leases == nil {
		return nil
	}
	var running, stalled []*Lease
	for _, l := range sess.leases.Values() {
		_, hasRun := s.openRuns.Get(l.Key)
		switch {
		case !l.isWork() || l.Group == SchedulesGroup && !hasRun:
		case s.hasStalled(l):
			stalled = append(stalled, l)
		case !s.grantedAfterDeath(l, sess, reason):
			running = append(running, l)
		}
	}
	if len(stalled) > 0 {
		return stalled
	}
	return running
}

// setSearch replaces the search, and wakes the planners.
func (s *State) setSearch(next *CrashSearch) {
	s.cluster.search = next
	for _, g := range valuesOf(&s.groups) {
		s.touchGroup(g)
	}
}

// holdCulprit pauses the confirmed workload, unless an operator has paused it.
func (s *State) holdCulprit() {
	c := s.cluster.search
	g, workload := s.culprit()
	if g == nil || g.state(workload).pause != nil {
		return
	}
	length := holdTimes[min(c.earlierHolds(), len(holdTimes)-1)]
	// The last member that declared the workload may have died, so it need not be wanted.
	s.pause(g, &SetPause{
		Workload: workload, By: ByCrashHold, ExpiresInMs: length.Milliseconds(),
		Reason: fmt.Sprintf("the process that ran it died %d times in a row, last on node %s", c.Deaths, c.NodeID),
	})
	next := *c
	next.holds, next.waits, next.deadline = true, false, s.cluster.elapsed+length
	s.setSearch(&next)
}

// culprit returns the confirmed workload. Its group is nil if it has been deleted.
func (s *State) culprit() (*group, string) {
	name, workload, _ := strings.Cut(s.cluster.search.Culprit, "/")
	g, _ := s.groups.Get(name)
	return g, workload
}

// heldCulprit returns the confirmed workload if a hold pauses it. Otherwise its group is nil.
func (s *State) heldCulprit() (*group, string) {
	if s.cluster.search == nil {
		return nil, ""
	}
	g, workload := s.culprit()
	if g == nil || !g.state(workload).pause.isCrashHold() {
		return nil, ""
	}
	return g, workload
}

// endHold resumes the workload that is held, if there is one and no operator has paused the workload since.
func (s *State) endHold(why string) {
	c := s.cluster.search
	if c == nil || !c.holds {
		return
	}
	if g, workload := s.heldCulprit(); g != nil {
		s.resume(g, &SetPause{Workload: workload, By: ByCrashHold, Reason: why})
	}
	s.noteResumed(c.Culprit)
}

// noteResumed follows a hold with a wait for the voters. It keeps the search, so that the next death leads to a longer hold.
func (s *State) noteResumed(leaseKey string) {
	if c := s.cluster.search; c != nil && c.holds && c.Culprit == leaseKey {
		next := *c
		next.beginWait(s.cluster.elapsed)
		s.setSearch(&next)
	}
}

// endHoldAfterDeploy ends a hold once all members of its group run another version of the application.
// Before that, the workload could kill a replica while the deploy is restarting another. It is not called
// when a member leaves the group, because the leader cannot always tell yet that its node is stopping.
func (s *State) endHoldAfterDeploy() {
	g, _ := s.heldCulprit()
	if g == nil {
		return
	}
	members := valuesOf(g.members)
	runsSameVersion := func(m *Member) bool {
		sess, _ := s.sessions.Get(m.SessionID)
		return sess.label("version") == s.cluster.search.appVersion
	}
	if len(members) > 0 && !slices.ContainsFunc(members, runsSameVersion) {
		s.endHold("another version of the application has been deployed")
	}
}

// advanceSearch ends a hold, a wait or a search whose time is over. The leader also times the pause, but a
// new leader starts that timer anew.
func (s *State) advanceSearch() {
	switch c := s.cluster.search; {
	case c == nil || s.cluster.elapsed < c.deadline:
	case c.holds:
		s.endHold("its time is over")
	case c.waits:
		s.endWait()
	default:
		s.setSearch(nil)
	}
}

func (c *CrashSearch) record() *fsmpb.CrashSearchRecord {
	if c == nil {
		return nil
	}
	return &fsmpb.CrashSearchRecord{
		Workloads: c.workloads, Singletons: c.singletons, Culprit: c.Culprit,
		Deaths: uint32(c.Deaths), SoleDeaths: uint32(c.soleDeaths), Refuted: uint32(c.refuted),
		NodeId: c.NodeID, AppVersion: c.appVersion, Revision: c.Revision, DeadlineNs: int64(c.deadline), Holds: c.holds,
		Overlapped: c.overlapped, Waits: c.waits, Named: c.named,
	}
}

func searchOf(r *fsmpb.CrashSearchRecord) *CrashSearch {
	if r == nil {
		return nil
	}
	return &CrashSearch{
		workloads: r.Workloads, singletons: r.Singletons, Culprit: r.Culprit,
		Deaths: int(r.Deaths), soleDeaths: int(r.SoleDeaths), refuted: int(r.Refuted),
		NodeID: r.NodeId, appVersion: r.AppVersion, Revision: r.Revision, deadline: time.Duration(r.DeadlineNs), holds: r.Holds,
		overlapped: r.Overlapped, waits: r.Waits, named: r.Named,
	}
}
