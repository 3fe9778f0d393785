package harness

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sort"
	"time"

	"github.com/anishathalye/porcupine"
)

// Names of the checks, as they appear in reports.
const (
	CheckHistory  = "history"             // the recording is well-formed
	CheckRegister = "lease-register"      // every key is a linearizable lease register
	CheckOverlap  = "run-overlap"         // two runs of one key never overlap
	CheckTokens   = "token-order"         // tokens only increase
	CheckAcks     = "acknowledged-writes" // acknowledged writes are in the log
	CheckTakeOver = "take-over"           // a wanted key runs again within the widest bound
	CheckBounds   = "take-over-bounds"    // a gap with at most one cause is within the bound for its kind
	CheckHandOver = "hand-over"           // a moved key runs within a commit of the old run's stop
	CheckPlan     = "group-plan"          // plans respect drains, cordons and pins, and end up balanced
	CheckHash     = "state-hash"          // replicas at the same revision are equal
	CheckEvents   = "event-stream"        // event streams have no gaps, and readers agree
	CheckRecords  = "exactly-once"        // each job execution is counted once
	CheckDisk     = "disk-trouble"        // a node reports a failed disk write and stops serving

	CheckCatalogRecord = "catalog-record" // every worker is a linearizable record with an etag
	CheckCatalogEvents = "catalog-events" // each transition has one event and is legal
	CheckLostStart     = "lost-start"     // an acknowledged start runs, or the worker reports an error
	CheckLoadedSource  = "loaded-source"  // a load result belongs to the current source and attempt

	CheckExits    = "exits"         // no process exits unexpectedly
	CheckRecovery = "recovery"      // every node is ready after all faults are healed
	CheckLeave    = "bounded-leave" // a graceful stop finishes in time
	CheckLeaks    = "leaks"         // no processes, goroutines or handles are leaked
)

const (
	eventGranted = "lease.granted"
	eventEnded   = "lease.ended"
)

// Bounds holds the parameters from which the checks derive their expectations.
type Bounds struct {
	TTL      time.Duration `json:"ttl"`
	Election time.Duration `json:"election"` // longest time until a leader serves, once a majority is connected
	Slack    time.Duration `json:"slack"`    // allowance for commits, clock rates and the tier's overhead
	// Stall is the time after which a hung run must have been stopped or listed. It is 0 if the
	// work has no stall timeout and no listings were recorded.
	Stall time.Duration `json:"stall,omitempty"`
	// Wanted lists the keys that every node tries to run while it is up.
	Wanted []string `json:"wanted,omitempty"`
	// Sound lists the worker sources that must load and keep running under any fault.
	Sound []string `json:"sound,omitempty"`
	// Invalid lists all worker sources that are not executable. Set it where loads cannot be
	// observed.
	Invalid []string `json:"invalid,omitempty"`
}

// takeOver returns the longest time a wanted key may go without a run once a majority of the
// nodes is undisturbed: an election, a TTL and a commit.
func (b Bounds) takeOver() time.Duration { return b.Election + b.TTL + b.Slack }

// Verdict is the outcome of one check.
type Verdict struct {
	Check   string   `json:"check"`
	OK      bool     `json:"ok"`
	Checked int      `json:"checked"` // number of items examined
	Faults  []string `json:"faults,omitempty"`
}

// Outcome returns "held" or "broken", or "unseen" if the check had nothing to examine and so
// proves nothing.
func (v Verdict) Outcome() string {
	switch {
	case !v.OK:
		return "broken"
	case v.Checked == 0:
		return "unseen"
	}
	return "held"
}

func NewVerdict(check string, checked int, faults []string) Verdict {
	const most = 20
	if n := len(faults); n > most {
		faults = append(faults[:most:most], fmt.Sprintf("… and %d more", n-most))
	}
	return Verdict{Check: check, OK: len(faults) == 0, Checked: checked, Faults: faults}
}

// Check runs the checks that apply to both tiers.
func Check(h *History) []Verdict {
	h = h.indexed()
	return []Verdict{
		checkHistory(h), checkRegister(h), checkOverlap(h), checkTokens(h), checkAcks(h),
		checkLiveness(h), checkTakeOver(h), checkBounds(h), checkHandOver(h), checkPlan(h), checkRecords(h), checkDiskTrouble(h), checkHash(h), checkEvents(h),
		checkCatalogRecord(h), checkCatalogEvents(h), checkLostStart(h), checkLoadedSource(h), checkClients(h),
	}
}

// CheckProcesses is [Check] plus the checks for real processes. The most important verdicts
// come first.
func CheckProcesses(h *History) []Verdict {
	first := []string{CheckTokens, CheckOverlap} // in reverse order of importance
	all := append(Check(h), checkExits(h), checkRecovery(h), checkLeaves(h), checkLeaks(h))
	slices.SortStableFunc(all, func(a, b Verdict) int {
		return cmp.Compare(slices.Index(first, b.Check), slices.Index(first, a.Check))
	})
	return all
}

// FailedChecks returns the names of the checks that failed.
func FailedChecks(vs []Verdict) []string {
	var names []string
	for _, v := range vs {
		if !v.OK {
			names = append(names, v.Check)
		}
	}
	return names
}

// checkHistory checks that the calls of a stream do not overlap and that nothing ends before
// it starts. The other checks mean nothing on a malformed recording.
func checkHistory(h *History) Verdict {
	var faults []string
	last := map[int]Op{}
	ops := slices.Clone(h.Ops)
	slices.SortStableFunc(ops, func(a, b Op) int { return cmp.Compare(a.Call, b.Call) })
	for _, o := range ops {
		if o.Return < o.Call {
			faults = append(faults, fmt.Sprintf("stream %d: %s %s returned at %v, called at %v", o.Stream, o.Kind, o.Key, o.Return, o.Call))
		}
		if p, ok := last[o.Stream]; ok && o.Call < p.Return {
			faults = append(faults, fmt.Sprintf("stream %d: %s called at %v while %s was in flight until %v", o.Stream, o.Kind, o.Call, p.Kind, p.Return))
		}
		last[o.Stream] = o
	}
	for _, r := range h.Runs {
		if r.Stop < r.Start {
			faults = append(faults, fmt.Sprintf("run of %s in %s stopped at %v, started at %v", r.Key, r.Proc, r.Stop, r.Start))
		}
	}
	return NewVerdict(CheckHistory, len(h.Ops)+len(h.Runs), faults)
}

// searchLimit bounds the linearizability search for one key. A search that times out fails the
// check.
const searchLimit = 30 * time.Second

func checkRegister(h *History) Verdict {
	var faults []string
	model, checked := registerModel(), 0
	for _, key := range h.keys() {
		steps := registerSteps(h, key)
		checked += len(steps)
		switch porcupine.CheckOperationsTimeout(model, steps, searchLimit) {
		case porcupine.Illegal:
			fault := fmt.Sprintf("%s: its %d operations are not linearizable", key, len(steps))
			if len(faults) == 0 { // the search takes seconds, so do it for the first key only
				fault += "; the shortest illegal prefix ends with " + badPrefix(model, steps, leftOpen)
			}
			faults = append(faults, fault)
		case porcupine.Unknown:
			faults = append(faults, fmt.Sprintf("%s: undecided after %v (%d operations)", key, searchLimit, len(steps)))
		}
	}
	return NewVerdict(CheckRegister, checked, faults)
}

// leftOpen returns the operation as if it had not returned. ok is false if it then reveals
// nothing.
func leftOpen(input any) (open any, ok bool) {
	s := input.(step)
	s.open = true
	return s, s.kind != KindRead && s.outcome != Refused
}

// badPrefix describes the operation whose return makes the history illegal. Operations in
// flight at a cut are left open, so every prefix of a legal history is legal and binary search
// applies.
func badPrefix(m porcupine.Model, ops []porcupine.Operation, leftOpen func(input any) (open any, ok bool)) string {
	ends := slices.Clone(ops)
	slices.SortStableFunc(ends, func(a, b porcupine.Operation) int { return cmp.Compare(a.Return, b.Return) })
	n := sort.Search(len(ends), func(n int) bool {
		cut := ends[n].Return
		var part []porcupine.Operation
		for _, o := range ops {
			if o.Return > cut {
				open, ok := leftOpen(o.Input)
				if !ok || o.Call > cut {
					continue
				}
				o.Input, o.Return = open, int64(Never)
			}
			part = append(part, o)
		}
		return porcupine.CheckOperationsTimeout(m, part, time.Second) == porcupine.Illegal
	})
	if n == len(ends) {
		return "(none found)"
	}
	return fmt.Sprintf("[%v, %v] %v", time.Duration(ends[n].Call), time.Duration(ends[n].Return), ends[n].Input)
}

func (h *History) keys() []string {
	keys := map[string]bool{}
	for i := range h.Ops {
		if k := h.Ops[i].Key; k != "" {
			keys[k] = true
		}
	}
	for i := range h.Runs {
		keys[h.Runs[i].Key] = true
	}
	return slices.Sorted(maps.Keys(keys))
}

// checkOverlap checks the central guarantee: two runs of one key never overlap.
func checkOverlap(h *History) Verdict {
	var faults []string
	for _, key := range h.keys() {
		runs := h.runsOf(key)
		var latest *Run // the earlier run that stops last
		for i := 1; i < len(runs); i++ {
			if latest == nil || runs[i-1].Stop > latest.Stop {
				latest = &runs[i-1]
			}
			if runs[i].Start < latest.Stop {
				faults = append(faults, fmt.Sprintf("%s: token %d in %s started at %v, token %d in %s ran until %v (%s): %v with two owners",
					key, runs[i].Token, runs[i].Proc, runs[i].Start, latest.Token, latest.Proc, latest.Stop, latest.End, min(latest.Stop, runs[i].Stop)-runs[i].Start))
			}
		}
	}
	return NewVerdict(CheckOverlap, len(h.Runs), faults)
}

// checkTokens checks that each run has a larger token than all earlier runs of its key, except
// for a restart under the same grant, and that the tokens of all keys increase in log order.
func checkTokens(h *History) Verdict {
	var faults []string
	for _, key := range h.keys() {
		var last Run
		for i, r := range h.runsOf(key) {
			if i > 0 && r.Token <= last.Token && !(r.Token == last.Token && r.Proc == last.Proc) {
				faults = append(faults, fmt.Sprintf("%s: token %d started in %s at %v after token %d in %s at %v", key, r.Token, r.Proc, r.Start, last.Token, last.Proc, last.Start))
			}
			if r.Token >= last.Token {
				last = r
			}
		}
	}
	grants := 0
	var last Event
	for _, e := range h.log() {
		if e.Type != eventGranted {
			continue
		}
		grants++
		if e.Token <= last.Token {
			faults = append(faults, fmt.Sprintf("%s: token %d granted at revision %d after token %d of %s at %d", e.Key, e.Token, e.Revision, last.Token, last.Key, last.Revision))
		}
		last = e
	}
	return NewVerdict(CheckTokens, len(h.Runs)+grants, faults)
}

// checkAcks checks that every acknowledged grant and release is in the log exactly once, and
// that nothing ran without a grant.
func checkAcks(h *History) Verdict {
	if len(h.Events) == 0 {
		return NewVerdict(CheckAcks, 0, nil) // a test history without readers
	}
	var faults []string
	type grant struct {
		key   string
		token uint64
	}
	granted, ended, checked := map[grant]int{}, map[grant][]string{}, 0
	for _, e := range h.log() {
		g := grant{e.Key, e.Token}
		switch e.Type {
		case eventGranted:
			granted[g]++
		case eventEnded:
			ended[g] = append(ended[g], e.Reason)
		}
	}
	for g, n := range granted {
		if n > 1 {
			faults = append(faults, fmt.Sprintf("%s: token %d granted %d times", g.key, g.token, n))
		}
	}
	for g, reasons := range ended {
		if len(reasons) > 1 {
			faults = append(faults, fmt.Sprintf("%s: token %d ended %d times: %v", g.key, g.token, len(reasons), reasons))
		}
	}
	for i := range h.Ops {
		o := &h.Ops[i]
		if o.Outcome != OK {
			continue
		}
		switch o.Kind {
		case KindAcquire:
			checked++
			if granted[grant{o.Key, o.Got}] == 0 {
				faults = append(faults, fmt.Sprintf("%s: token %d was granted to %s at %v but is not in the log", o.Key, o.Got, o.Who, o.Return))
			}
		case KindRelease:
			checked++
			if r := ended[grant{o.Key, o.Token}]; !slices.ContainsFunc(r, byHolder) {
				faults = append(faults, fmt.Sprintf("%s: release of token %d was acknowledged to %s at %v, but the log has end reasons %v", o.Key, o.Token, o.Who, o.Return, r))
			}
		}
	}
	for i := range h.Runs {
		r := &h.Runs[i]
		if h.unread(r) {
			continue
		}
		checked++
		if granted[grant{r.Key, r.Token}] == 0 {
			faults = append(faults, fmt.Sprintf("%s: ran in %s under token %d, which was never granted", r.Key, r.Proc, r.Token))
		}
	}
	slices.Sort(faults)
	return NewVerdict(CheckAcks, checked, faults)
}

// byHolder reports whether a grant with this end reason was released by its holder, possibly
// in response to a transfer or a revoke.
func byHolder(reason string) bool {
	return reason == "released" || reason == "moved" || reason == "revoked"
}

// checkHash checks that replicas at the same revision are equal.
func checkHash(h *History) Verdict {
	var faults []string
	first := map[uint64]Sample{}
	compared := 0
	for _, s := range h.Samples {
		f, ok := first[s.Revision]
		if !ok {
			first[s.Revision] = s
			continue
		}
		compared++
		if s.Hash != f.Hash {
			faults = append(faults, fmt.Sprintf("revision %d: %s has %s, %s has %s", s.Revision, f.Node, f.Hash, s.Node, s.Hash))
		}
	}
	return NewVerdict(CheckHash, compared, faults)
}

// checkEvents checks that readers agree on every event, receive events in order, and skip none
// without a resync notice.
func checkEvents(h *History) Verdict {
	var faults []string
	log := h.log()
	type number struct {
		revision uint64
		position uint32
	}
	at := map[number]int{}
	for i, e := range log {
		at[number{e.Revision, e.Position}] = i
		if i > 0 && e.Revision == log[i-1].Revision && e.Position != log[i-1].Position+1 {
			faults = append(faults, fmt.Sprintf("revision %d: position %d follows %d", e.Revision, e.Position, log[i-1].Position))
		}
	}
	last := map[string]Event{}
	for _, e := range h.Events {
		i := at[number{e.Revision, e.Position}]
		if w := log[i]; w.Type != e.Type || w.Key != e.Key || w.Token != e.Token || w.Reason != e.Reason || w.Instance != e.Instance {
			faults = append(faults, fmt.Sprintf("event %d.%d: %s saw %s of %s %d, %s saw %s of %s %d", e.Revision, e.Position, w.Reader, w.Type, w.Key, w.Token, e.Reader, e.Type, e.Key, e.Token))
		}
		p, ok := last[e.Reader]
		last[e.Reader] = e
		if !ok || e.Resync {
			continue
		}
		switch j := at[number{p.Revision, p.Position}]; {
		case i <= j:
			faults = append(faults, fmt.Sprintf("%s received event %d.%d after %d.%d", e.Reader, e.Revision, e.Position, p.Revision, p.Position))
		case i > j+1:
			faults = append(faults, fmt.Sprintf("%s received event %d.%d directly after %d.%d and missed %d, first %d.%d %s", e.Reader, e.Revision, e.Position, p.Revision, p.Position, i-j-1, log[j+1].Revision, log[j+1].Position, log[j+1].Type))
		}
	}
	return NewVerdict(CheckEvents, len(h.Events), faults)
}
