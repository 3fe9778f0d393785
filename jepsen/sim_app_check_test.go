package jepsen_test

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// The checks of TestSimApp.
const (
	checkCheckpoints = "checkpoints"  // no checkpoint that was acknowledged or read is lost or goes back
	checkLimits      = "limits"       // no holder shares its key with more than its limit allows
	checkSlots       = "slots"        // each holder has its own token, and its own slot below its limit
	checkOnceFirst   = "once-first"   // declared work and readiness follow the success of their Once
	checkOnceOnly    = "once-only"    // a Once that was recorded as done does not run again
	checkPauses      = "pauses"       // a singleton does not start while it is paused, and runs after the resume
	checkValues      = "values"       // no run begins with a value older than its replica's last Set
	checkGoroutines  = "goroutines"   // no goroutine of Lease.Go outlasts the release of its lease
	checkProgress    = "app-progress" // after the faults all work advances, and no slot is leaked
)

// What an appRecord counts.
const (
	countAcknowledged    = "checkpoints acknowledged"
	countDraining        = "checkpoints acknowledged while draining"
	countUncertain       = "checkpoints uncertain"
	countOvertaken       = "checkpoints uncertain and overtaken"
	countRefused         = "checkpoints refused"
	countFenced          = "checkpoints refused by the cluster to a former owner"
	countReads           = "checkpoints read"
	countInherited       = "checkpoints read from an earlier owner"
	countGrants          = "slots granted"
	countFull            = "slots granted up to a limit above 1"
	countHeld            = "slots refused to Try"
	countGaveUp          = "slot waits cancelled or failed"
	countOnceRuns        = "Once runs"
	countOnceFailed      = "Once runs that failed"
	countOnceInterrupted = "Once runs that were interrupted"
	countPauses          = "pauses of a singleton"
	countDeploys         = "deploys"
	countNewValues       = "runs restarted with a new value"
	countGoFailed        = "goroutines that failed"
)

// appActivities must occur in any twenty seeds.
var appActivities = []string{
	countAcknowledged, countDraining, countUncertain, countOvertaken, countRefused, countFenced, countInherited,
	countFull, countHeld, countGaveUp, countOnceFailed, countOnceInterrupted, countDeploys, countPauses,
	countNewValues, countGoFailed,
}

// finalReader is the token of the read that follows all owners.
const finalReader = math.MaxUint64

// counterWrite is one attempt to write a checkpoint. Its value is n.
type counterWrite struct {
	token   uint64
	n       int // counts the attempts on the key, from 1
	refused bool
}

// before reports whether w must never replace o. An owner makes one attempt at a time.
func (w *counterWrite) before(o *counterWrite) bool {
	return cmp.Or(cmp.Compare(w.token, o.token), cmp.Compare(w.n, o.n)) < 0
}

func (w *counterWrite) String() string {
	if w.n == 0 {
		return "no checkpoint"
	}
	return fmt.Sprintf("write %d of token %d", w.n, w.token)
}

// sighting is evidence that a write was stored: its acknowledgement, or a read of it.
type sighting struct {
	write *counterWrite
	token uint64 // of the writer or reader
	proc  string // of the reader; empty for an acknowledgement
	at    time.Duration
}

type counterHistory struct {
	writes    []*counterWrite // by n; the first stands for no checkpoint
	sightings []sighting      // in order
	owner     uint64          // the highest token that has read
}

type slotGrant struct {
	key         string
	slot, limit int
}

type onceHistory struct {
	attempts        int
	succeeded, done bool
}

// appRecord holds what the applications did and were told. It does not read the replicated state.
type appRecord struct {
	now func() time.Duration

	mu       sync.Mutex
	counters map[string]*counterHistory
	grants   map[uint64]slotGrant // by token
	onces    map[string]onceHistory
	advanced map[string]time.Duration // when the work on a key last made progress
	counts   map[string]int
	checked  map[string]int      // by check
	faults   map[string][]string // by check
}

func newAppRecord() *appRecord {
	r := &appRecord{
		counters: map[string]*counterHistory{}, grants: map[uint64]slotGrant{}, onces: map[string]onceHistory{},
		advanced: map[string]time.Duration{}, counts: map[string]int{}, checked: map[string]int{}, faults: map[string][]string{},
	}
	for _, key := range appCounters {
		r.counters[key] = &counterHistory{writes: []*counterWrite{{}}}
	}
	return r
}

func (r *appRecord) count(what string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.counts[what]++
}

func (r *appRecord) fail(check, format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.failAt(r.now(), check, format, args...)
}

// failAt records a violation. The caller must hold r.mu.
func (r *appRecord) failAt(at time.Duration, check, format string, args ...any) {
	r.faults[check] = append(r.faults[check], fmt.Sprintf("at %v: ", at)+fmt.Sprintf(format, args...))
}

// require counts one case of a check, and records a violation unless ok is true.
func (r *appRecord) require(ok bool, check, format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.checked[check]++
	if !ok {
		r.failAt(r.now(), check, format, args...)
	}
}

func (r *appRecord) advance(key string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.advanced[key] = r.now()
}

// idleSince returns the keys whose work has made no progress after a time.
func (r *appRecord) idleSince(since time.Duration) []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	keys := slices.Concat(appCounters, appTenants, slices.Sorted(maps.Keys(appLimits)), []string{appSchedules, appWorker, appPaused})
	r.checked[checkProgress] = len(keys)
	return slices.DeleteFunc(keys, func(key string) bool { return r.advanced[key] > since })
}

// write passes the next value of a counter to send, and records the outcome.
func (r *appRecord) write(key string, token uint64, send func(value []byte) error) error {
	r.mu.Lock()
	c := r.counters[key]
	w := &counterWrite{token: token, n: len(c.writes)}
	c.writes = append(c.writes, w)
	r.mu.Unlock()

	err := send(strconv.AppendInt(nil, int64(w.n), 10))

	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case err == nil:
		r.counts[countAcknowledged]++
		r.advanced[key] = r.now()
		c.sightings = append(c.sightings, sighting{write: w, token: token, at: r.now()})
	case errors.Is(err, fsm.ErrUncertain):
		r.counts[countUncertain]++
	default:
		r.counts[countRefused]++
		w.refused = true
	}
	return err
}

// read records the checkpoint that the owner with the token was given.
func (r *appRecord) read(key string, token uint64, proc string, value []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := r.counters[key]
	n, err := strconv.Atoi(string(value))
	if value != nil && (err != nil || n < 1 || n >= len(c.writes)) {
		r.failAt(r.now(), checkCheckpoints, "%s: %s read %q, which nobody wrote", key, proc, value)
		return
	}
	c.owner = max(c.owner, token)
	c.sightings = append(c.sightings, sighting{write: c.writes[n], token: token, proc: proc, at: r.now()})
}

func (r *appRecord) hasSuccessor(key string, token uint64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.counters[key].owner > token
}

// checkCounter compares each read with what its owner had seen before, and with what earlier
// owners saw at any time. So a former owner's write that is acknowledged late also fails it.
func (r *appRecord) checkCounter(key string) {
	all := r.counters[key].sightings
	for i, read := range all {
		if read.proc == "" {
			continue
		}
		r.counts[countReads]++
		r.checked[checkCheckpoints]++
		if w := read.write; w.n > 0 && w.token < read.token && read.token != finalReader {
			r.counts[countInherited]++
		}
		what := fmt.Sprintf("%s: %s read %v under token %d", key, read.proc, read.write, read.token)
		if read.write.refused {
			r.failAt(read.at, checkCheckpoints, "%s, although that write was refused", what)
		}
		for j, seen := range all {
			if (seen.token < read.token || seen.token == read.token && j < i) && read.write.before(seen.write) {
				how := "acknowledged"
				if seen.proc != "" {
					how = "read by " + seen.proc
				}
				r.failAt(read.at, checkCheckpoints, "%s, but %v was %s at %v", what, seen.write, how, seen.at)
				break
			}
		}
	}
}

func (r *appRecord) granted(key string, l *miwnode.Lease, limit int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.counts[countGrants]++
	r.advanced[key] = r.now()
	if _, again := r.grants[l.Token()]; again {
		r.failAt(r.now(), checkSlots, "%s: token %d was given to two callers", key, l.Token())
	}
	if l.Slot() < 0 || l.Slot() >= limit {
		r.failAt(r.now(), checkSlots, "%s: token %d has slot %d with the limit %d", key, l.Token(), l.Slot(), limit)
	}
	r.grants[l.Token()] = slotGrant{key, l.Slot(), limit}
}

// checkHolders counts the holders of a key whenever one begins to act.
func (r *appRecord) checkHolders(runs []harness.Run) {
	runs = slices.DeleteFunc(slices.Clone(runs), func(run harness.Run) bool { return r.grants[run.Token].limit == 0 })
	for _, run := range runs {
		r.checked[checkLimits]++
		r.checked[checkSlots]++
		key := r.grants[run.Token].key
		var holders []string
		limit, slots := math.MaxInt, map[int]bool{}
		for _, o := range runs {
			if g := r.grants[o.Token]; g.key == key && o.Start <= run.Start && run.Start < o.Stop {
				holders = append(holders, fmt.Sprintf("%s (token %d, slot %d, limit %d)", o.Proc, o.Token, g.slot, g.limit))
				limit, slots[g.slot] = min(limit, g.limit), true
			}
		}
		if len(holders) > limit {
			r.failAt(run.Start, checkLimits, "%s has too many holders: %v", key, holders)
		}
		if len(holders) > len(slots) {
			r.failAt(run.Start, checkSlots, "holders of %s share a slot: %v", key, holders)
		}
		if len(holders) == limit && limit > 1 {
			r.counts[countFull]++
		}
	}
}

// beginOnce records a run of a Once and returns its number, from 1. A run whose lease is no longer
// valid cannot know what its successor did.
func (r *appRecord) beginOnce(name, proc string, valid bool) (attempt int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	o := r.onces[name]
	o.attempts++
	r.onces[name] = o
	r.counts[countOnceRuns]++
	r.checked[checkOnceOnly]++
	if o.done && valid {
		r.failAt(r.now(), checkOnceOnly, "%s ran %s after it was recorded as done", proc, name)
	}
	return o.attempts
}

func (r *appRecord) onceSucceeded(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	o := r.onces[name]
	o.succeeded = true
	r.onces[name] = o
}

// onceDone records that the cluster acknowledged the end of a Once, and reports whether that is new.
func (r *appRecord) onceDone(name string) (first bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	o := r.onces[name]
	first, o.done = !o.done, true
	r.onces[name] = o
	return first
}

// requireOnce records an action that needs the Once of every version up to the given one. The
// action also shows that the cluster has recorded them as done.
func (r *appRecord) requireOnce(version int, format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for v := 1; v <= version; v++ {
		r.checked[checkOnceFirst]++
		o := r.onces[onceName(v)]
		if !o.succeeded {
			r.failAt(r.now(), checkOnceFirst, "%s before %s had succeeded", fmt.Sprintf(format, args...), onceName(v))
			continue
		}
		o.done = true
		r.onces[onceName(v)] = o
	}
}

// verdicts runs the checks that need the whole history. Call it once.
func (r *appRecord) verdicts(h *harness.History) (all []harness.Verdict) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, key := range appCounters {
		r.checkCounter(key)
	}
	r.checkHolders(h.Runs)
	r.checked[checkPauses] = r.counts[countPauses]
	for _, check := range []string{checkCheckpoints, checkLimits, checkSlots, checkOnceFirst, checkOnceOnly, checkPauses, checkValues, checkGoroutines, checkProgress} {
		all = append(all, harness.NewVerdict(check, r.checked[check], r.faults[check]))
	}
	return all
}
