package harness_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// wk is the key of the worker in the histories below.
const wk = "workers/x"

// workerEvents returns the events of one revision, given their types, their caller and the
// resulting state. A "!" after the state means that a start is requested.
func workerEvents(rev uint64, at time.Duration, types, by, state string) (all []harness.Event) {
	state, starts := strings.CutSuffix(state, "!")
	for i, what := range strings.Fields(types) {
		all = append(all, harness.Event{
			Revision: rev, Position: uint32(i + 1), Type: "worker." + what, Key: wk, By: by, Reader: "n1", At: at,
			Worker: &harness.WorkerSeen{Name: "w", State: state, StartRequested: starts},
		})
	}
	return all
}

// workerCall returns a successful call on the worker.
func workerCall(by string, kind harness.Kind, call, ret time.Duration, etag uint64) harness.Op {
	return harness.Op{Stream: 1, Kind: kind, Key: wk, By: by, Call: call, Return: ret, Outcome: harness.OK, Got: etag, Worker: &harness.WorkerSeen{Source: "good"}}
}

func refused(by string, kind harness.Kind, call, ret time.Duration, demands uint64, code string) harness.Op {
	o := workerCall(by, kind, call, ret, 0)
	o.Token, o.Outcome, o.Code = demands, harness.Refused, code
	return o
}

// unanswered returns a call with an unknown outcome.
func unanswered(by string, kind harness.Kind, call time.Duration) harness.Op {
	o := workerCall(by, kind, call, harness.Never, 0)
	o.Stream, o.Outcome, o.Code = 2, harness.Uncertain, "uncertain"
	return o
}

// shown returns a read of the worker. who is "rest" for the final read.
func shown(who string, at time.Duration, etag uint64, state string) harness.Op {
	state, starts := strings.CutSuffix(state, "!")
	o := workerCall("", harness.KindShow, at, at+s/10, etag)
	o.Stream, o.Who, o.Worker = 3, who, &harness.WorkerSeen{Source: "good", State: state, StartRequested: starts}
	return o
}

// failing sets the source and the error of the worker in a read.
func failing(o harness.Op, source, err string) harness.Op {
	return with(o, func(w *harness.WorkerSeen) { w.Source, w.Error = source, err })
}

func with(o harness.Op, change func(*harness.WorkerSeen)) harness.Op {
	w := *o.Worker
	change(&w)
	o.Worker = &w
	return o
}

func demands(o harness.Op, etag uint64) harness.Op { o.Token = etag; return o }

func tagged(o harness.Op, tags string) harness.Op {
	return with(o, func(w *harness.WorkerSeen) { w.Tags = tags })
}

func from(o harness.Op, source string) harness.Op {
	return with(o, func(w *harness.WorkerSeen) { w.Source = source })
}

// load returns a load of the worker's code.
func load(source string, from, until time.Duration, ok bool) harness.Loading {
	return harness.Loading{Proc: "n1/1", Key: wk, Source: source, Start: from, Stop: until, OK: ok}
}

func workerRun(from, until time.Duration) harness.Run {
	return harness.Run{Proc: "n1/1", Node: "n1", Key: wk, Token: 9, Start: from, Stop: until, End: "open"}
}

// Most histories below begin with a worker that is created, started while loading, and then
// loaded.
var (
	creates   = workerCall("c.1", harness.KindCreate, 0, s, 1)
	starts    = workerCall("c.2", harness.KindStart, 2*s, 3*s, 3)
	created   = workerEvents(1, s, "created", "c.1", "loading")
	requested = workerEvents(2, 3*s, "start_requested", "c.2", "loading!")
	goes      = workerEvents(3, 4*s, "loaded started", "", "running")
	running   = slices.Concat(created, requested, goes)
	atRest9   = shown("rest", 9*s, 4, "running")
)

// loadFails returns the events of a started worker whose load fails at 4 s.
func loadFails(errorType string) []harness.Event {
	failed := workerEvents(3, 4*s, "load_failed", "", "load_failed!")
	failed[0].Worker.Error = errorType
	return slices.Concat(created, requested, failed)
}

func failsBesideFullDisk(fullFrom time.Duration) harness.History {
	return harness.History{
		Ops:     []harness.Op{creates, starts, failing(shown("rest", 9*s, 4, "load_failed!"), "good", "fetch_failed")},
		Events:  loadFails("fetch_failed"),
		Windows: []harness.Window{{Fault: harness.FaultDisk, Nodes: []string{"n1"}, From: fullFrom, To: 6 * s}},
	}
}

var catalogHistories = []struct {
	name string
	h    harness.History
	bad  []string
}{
	{name: "started while loading", h: harness.History{
		Ops: []harness.Op{creates, starts, shown("c", 5*s, 4, "running"), atRest9}, Events: running, Runs: []harness.Run{workerRun(5*s, 10*s)},
	}},
	{name: "start request lost when the load ends", h: harness.History{
		Ops: []harness.Op{creates, starts, shown("rest", 9*s, 4, "stopped")}, Events: slices.Concat(created, requested, workerEvents(3, 4*s, "loaded", "", "stopped")),
	}, bad: []string{harness.CheckCatalogEvents, harness.CheckLostStart}},
	{name: "acknowledged start has no effect", h: harness.History{
		Ops: []harness.Op{creates, starts, shown("rest", 9*s, 4, "stopped")}, Events: slices.Concat(created, workerEvents(3, 4*s, "loaded", "", "stopped")),
	}, bad: []string{harness.CheckCatalogRecord, harness.CheckLostStart}},
	{name: "state is running but nothing runs", h: harness.History{
		Ops: []harness.Op{creates, starts, atRest9}, Events: running, Runs: []harness.Run{workerRun(5*s, 6*s)},
	}, bad: []string{harness.CheckLostStart}},
	{name: "worker disappears", h: harness.History{
		Ops: []harness.Op{creates, starts, refused("", harness.KindShow, 6*s, 7*s, 0, "not_found")}, Events: running,
	}, bad: []string{harness.CheckCatalogRecord}},
	{name: "stop after the start", h: harness.History{
		Ops:    []harness.Op{creates, starts, workerCall("c.3", harness.KindStop, 5*s, 6*s, 5), shown("rest", 9*s, 5, "stopped")},
		Events: slices.Concat(running, workerEvents(4, 6*s, "stopped", "c.3", "stopped")),
	}},
	{name: "stop before the start", h: harness.History{
		Ops: []harness.Op{
			creates, workerCall("c.0", harness.KindStop, s, s+s/2, 1), starts, shown("rest", 9*s, 4, "stopped"),
		}, Events: slices.Concat(created, requested, workerEvents(3, 4*s, "loaded", "", "stopped")),
	}, bad: []string{harness.CheckCatalogEvents, harness.CheckLostStart}},
	{name: "uncertain stop was applied", h: harness.History{
		Ops:    []harness.Op{creates, starts, unanswered("c.3", harness.KindStop, 5*s), shown("rest", 9*s, 5, "stopped")},
		Events: slices.Concat(running, workerEvents(4, 8*s, "stopped", "c.3", "stopped")),
	}},
	{name: "uncertain stop was not applied", h: harness.History{
		Ops: []harness.Op{creates, starts, unanswered("c.3", harness.KindStop, 5*s), atRest9}, Events: running, Runs: []harness.Run{workerRun(5*s, 10*s)},
	}},
	{name: "stop event precedes its call", h: harness.History{
		Ops:    []harness.Op{creates, starts, unanswered("c.3", harness.KindStop, 8*s)},
		Events: slices.Concat(running, workerEvents(4, 6*s, "stopped", "c.3", "stopped")),
	}, bad: []string{harness.CheckCatalogRecord}},
	{name: "load fails with an error", h: harness.History{
		Ops:    []harness.Op{from(creates, "bad"), starts, failing(shown("rest", 9*s, 4, "load_failed!"), "bad", "invalid_module")},
		Events: slices.Concat(created, requested, workerEvents(3, 4*s, "load_failed", "", "load_failed!")),
	}},
	{name: "load fails without an error", h: harness.History{
		Ops:    []harness.Op{from(creates, "bad"), starts, failing(shown("rest", 9*s, 4, "load_failed!"), "bad", "")},
		Events: slices.Concat(created, requested, workerEvents(3, 4*s, "load_failed", "", "load_failed!")),
	}, bad: []string{harness.CheckLostStart}},
	{name: "sound source fails to load", h: harness.History{
		Ops:    []harness.Op{creates, starts, failing(shown("rest", 9*s, 4, "load_failed!"), "good", "load_failed")},
		Events: slices.Concat(created, requested, workerEvents(3, 4*s, "load_failed", "", "load_failed!")),
	}, bad: []string{harness.CheckLostStart}},
	{name: "run completes on its own", h: harness.History{
		Ops:    []harness.Op{from(creates, "done"), starts, failing(shown("rest", 9*s, 5, "stopped"), "done", "")},
		Events: slices.Concat(running, workerEvents(4, 6*s, "stopped", "", "stopped")),
	}},
	{name: "run completes before a reload with a sound source", h: harness.History{
		Ops: []harness.Op{from(creates, "done"), starts, workerCall("c.3", harness.KindReload, 6*s, 7*s, 6), shown("rest", 9*s, 7, "stopped")},
		Events: slices.Concat(running, workerEvents(4, 5*s, "stopped", "", "stopped"), workerEvents(5, 7*s, "reloading", "c.3", "loading"),
			workerEvents(6, 8*s, "loaded", "", "stopped")),
	}},
	{name: "two calls in one log entry", h: harness.History{
		Ops: []harness.Op{creates, starts, workerCall("c.3", harness.KindStop, 5*s, 6*s, 5), func() harness.Op {
			o := workerCall("c.4", harness.KindStart, 5*s, 6*s, 6)
			o.Stream = 2
			return o
		}(), shown("rest", 9*s, 6, "running")},
		Events: slices.Concat(running, workerEvents(4, 6*s, "stopped", "c.3", "stopped"), func() []harness.Event {
			e := workerEvents(4, 6*s, "started", "c.4", "running")
			e[0].Position = 2
			return e
		}()),
		Runs: []harness.Run{workerRun(8*s, 10*s)},
	}},
	{name: "still loading at the end", h: harness.History{
		Ops: []harness.Op{creates, starts, shown("rest", 9*s, 4, "loading!")}, Events: slices.Concat(created, requested),
	}, bad: []string{harness.CheckLostStart}},

	{name: "missing event", h: harness.History{
		Ops: []harness.Op{creates, starts}, Events: slices.Concat(created, requested, workerEvents(4, 6*s, "stopped", "c.3", "stopped")),
	}, bad: []string{harness.CheckCatalogRecord, harness.CheckCatalogEvents}},
	{name: "duplicate event", h: harness.History{
		Ops: []harness.Op{creates, starts}, Events: slices.Concat(running, workerEvents(4, 6*s, "started", "", "running")),
	}, bad: []string{harness.CheckCatalogRecord, harness.CheckCatalogEvents}},
	{name: "one call causes two changes", h: harness.History{
		Ops: []harness.Op{creates, starts, workerCall("c.3", harness.KindReload, 5*s, 6*s, 5)},
		Events: slices.Concat(running, workerEvents(4, 6*s, "reloading", "c.3", "loading"), workerEvents(5, 6*s, "loaded", "", "running"),
			workerEvents(6, 6*s, "reloading", "c.3", "loading")),
	}, bad: []string{harness.CheckCatalogRecord, harness.CheckCatalogEvents}},
	{name: "running after the load without a started event", h: harness.History{
		Ops: []harness.Op{creates, starts}, Events: slices.Concat(created, requested, workerEvents(3, 4*s, "loaded", "", "running")),
	}, bad: []string{harness.CheckCatalogEvents}},
	{name: "acknowledged reload has no event", h: harness.History{
		Ops: []harness.Op{creates, starts, workerCall("c.3", harness.KindReload, 5*s, 6*s, 5)}, Events: running,
	}, bad: []string{harness.CheckCatalogRecord, harness.CheckCatalogEvents}},
	{name: "refused call has an event", h: harness.History{
		Ops: []harness.Op{creates, refused("c.2", harness.KindStart, 2*s, 3*s, 1, "etag_mismatch")}, Events: running,
	}, bad: []string{harness.CheckCatalogRecord, harness.CheckCatalogEvents}},
	{name: "event after the deletion", h: harness.History{
		Ops:    []harness.Op{creates, starts, workerCall("c.3", harness.KindDelete, 5*s, 6*s, 0)},
		Events: slices.Concat(running, workerEvents(4, 6*s, "deleted", "c.3", "running"), workerEvents(5, 7*s, "loaded", "", "running")),
	}, bad: []string{harness.CheckCatalogEvents}},
	{name: "running worker survives a failed reload", h: harness.History{
		Ops:    []harness.Op{creates, starts, from(workerCall("c.3", harness.KindReload, 5*s, 6*s, 5), "bad")},
		Events: slices.Concat(running, workerEvents(4, 6*s, "reloading", "c.3", "loading"), workerEvents(5, 7*s, "load_failed", "", "running")),
	}},
	{name: "stopped worker runs after a failed reload", h: harness.History{
		Ops:    []harness.Op{creates, workerCall("c.3", harness.KindReload, 5*s, 6*s, 4)},
		Events: slices.Concat(created, workerEvents(3, 4*s, "loaded", "", "stopped"), workerEvents(4, 6*s, "reloading", "c.3", "loading"), workerEvents(5, 7*s, "load_failed", "", "running")),
	}, bad: []string{harness.CheckCatalogEvents}},
	{name: "created twice under one key", h: harness.History{
		Ops: []harness.Op{creates}, Events: slices.Concat(created, []harness.Event{{
			Revision: 2, Position: 1, Type: "worker.created", Key: "workers/y", By: "c.1", Reader: "n1", At: s, Worker: &harness.WorkerSeen{Name: "w", State: "loading"},
		}}),
	}, bad: []string{harness.CheckCatalogRecord, harness.CheckCatalogEvents}},

	{name: "matching etag is accepted", h: harness.History{
		Ops: []harness.Op{creates, demands(workerCall("c.2", harness.KindStart, 2*s, 3*s, 3), 2), shown("c", 5*s, 4, "running")}, Events: running,
	}},
	{name: "stale etag is accepted", h: harness.History{
		Ops: []harness.Op{creates, tagged(workerCall("c.9", harness.KindTag, s, 2*s, 2), "a=b"), demands(workerCall("c.2", harness.KindStart, 2*s, 3*s, 3), 1)}, Events: running,
	}, bad: []string{harness.CheckCatalogRecord}},
	{name: "matching etag is refused", h: harness.History{
		Ops:    []harness.Op{creates, starts, shown("c", 5*s, 4, "running"), refused("c.3", harness.KindStop, 6*s, 7*s, 4, "etag_mismatch")},
		Events: running,
	}, bad: []string{harness.CheckCatalogRecord}},
	{name: "stale etag is refused", h: harness.History{
		Ops:    []harness.Op{creates, starts, shown("c", 5*s, 4, "running"), refused("c.3", harness.KindStop, 6*s, 7*s, 3, "etag_mismatch")},
		Events: running,
	}},
	{name: "etag decreases", h: harness.History{
		Ops: []harness.Op{creates, starts, shown("c", 5*s, 6, "running"), shown("c", 6*s, 5, "running")}, Events: running,
	}, bad: []string{harness.CheckCatalogRecord}},
	{name: "tags are stored", h: harness.History{
		Ops:    []harness.Op{creates, starts, tagged(workerCall("c.9", harness.KindTag, 5*s, 6*s, 5), "a=b"), tagged(shown("c", 6*s, 5, "running"), "a=b")},
		Events: running,
	}},
	{name: "tags are lost", h: harness.History{
		Ops: []harness.Op{creates, starts, tagged(workerCall("c.9", harness.KindTag, 5*s, 6*s, 5), "a=b"), shown("c", 6*s, 5, "running")}, Events: running,
	}, bad: []string{harness.CheckCatalogRecord}},
	{name: "uncertain tags are applied late", h: harness.History{
		Ops: []harness.Op{
			creates, starts, tagged(unanswered("c.9", harness.KindTag, 5*s), "a=b"),
			shown("c", 6*s, 4, "running"), tagged(shown("c", 7*s, 5, "running"), "a=b"),
		}, Events: running,
	}},
	{name: "read returns a stale state", h: harness.History{
		Ops: []harness.Op{creates, starts, shown("c", 5*s, 3, "loading!")}, Events: running,
	}, bad: []string{harness.CheckCatalogRecord}},
	{name: "read returns a stale source", h: harness.History{
		Ops:    []harness.Op{creates, starts, from(workerCall("c.3", harness.KindReload, 5*s, 6*s, 5), "slow"), shown("c", 7*s, 6, "running")},
		Events: slices.Concat(running, workerEvents(4, 6*s, "reloading", "c.3", "loading"), workerEvents(5, 6*s+s/2, "loaded", "", "running")),
	}, bad: []string{harness.CheckCatalogRecord}},
	{name: "stop event without a call", h: harness.History{
		Ops: []harness.Op{creates, starts}, Events: slices.Concat(running, workerEvents(4, 6*s, "stopped", "c.7", "stopped")),
	}, bad: []string{harness.CheckCatalogRecord}},
	{name: "wrong_state although the load did not fail", h: harness.History{
		Ops: []harness.Op{creates, starts, refused("c.3", harness.KindStart, 5*s, 6*s, 0, "wrong_state")}, Events: running,
	}, bad: []string{harness.CheckCatalogRecord}},
	{name: "load succeeds", h: harness.History{
		Ops: []harness.Op{creates, starts}, Events: running, Loads: []harness.Loading{load("good", s, 3*s, true)},
	}},
	{name: "second load attempt succeeds", h: harness.History{
		Ops: []harness.Op{creates, starts}, Events: running, Loads: []harness.Loading{load("good", s, harness.Never, false), load("good", 2*s, 3*s, true)},
	}},
	{name: "loaded before the load returns", h: harness.History{
		Ops: []harness.Op{creates, starts}, Events: running, Loads: []harness.Loading{load("good", s, 5*s, true)},
	}, bad: []string{harness.CheckLoadedSource}},
	{name: "loaded although all loads failed", h: harness.History{
		Ops: []harness.Op{creates, starts}, Events: running, Loads: []harness.Loading{load("good", s, 3*s, false)},
	}, bad: []string{harness.CheckLoadedSource}},
	{name: "earlier result counts after a reload", h: harness.History{
		Ops:    []harness.Op{creates, starts, from(workerCall("c.3", harness.KindReload, 5*s, 6*s, 5), "slow")},
		Events: slices.Concat(running, workerEvents(4, 6*s, "reloading", "c.3", "loading"), workerEvents(5, 7*s, "loaded", "", "running")),
		Loads:  []harness.Loading{load("good", s, 3*s, true), load("good", 2*s, 6*s+s/2, true), load("slow", 6*s, 9*s, true)},
	}, bad: []string{harness.CheckLoadedSource}},
	{name: "earlier result counts after a reload of the same source", h: harness.History{
		Ops:    []harness.Op{creates, starts, from(workerCall("c.3", harness.KindReload, 5*s, 6*s, 5), "")},
		Events: slices.Concat(running, workerEvents(4, 6*s, "reloading", "c.3", "loading"), workerEvents(5, 7*s, "loaded", "", "running")),
		Loads:  []harness.Loading{load("good", s, 3*s, true), load("good", 2*s, 6*s+s/2, true)},
	}, bad: []string{harness.CheckLoadedSource}},
	{name: "reload loads the new source", h: harness.History{
		Ops:    []harness.Op{creates, starts, from(workerCall("c.3", harness.KindReload, 5*s, 6*s, 5), "slow")},
		Events: slices.Concat(running, workerEvents(4, 6*s, "reloading", "c.3", "loading"), workerEvents(5, 7*s, "loaded", "", "running")),
		Loads:  []harness.Loading{load("good", s, 3*s, true), load("slow", 6*s, 7*s, true)},
	}},
	{name: "hung load is abandoned", h: harness.History{
		Ops:    []harness.Op{from(creates, "hung"), starts},
		Events: slices.Concat(created, requested, workerEvents(3, 4*s, "load_failed", "", "load_failed!")),
		Loads:  []harness.Loading{load("hung", s, harness.Never, false)},
	}},
	{name: "earlier failure counts after a reload", h: harness.History{
		Ops:    []harness.Op{creates, starts, from(workerCall("c.3", harness.KindReload, 5*s, 6*s, 5), "slow")},
		Events: slices.Concat(running, workerEvents(4, 6*s, "reloading", "c.3", "loading"), workerEvents(5, 7*s, "load_failed", "", "running")),
		Loads:  []harness.Loading{load("good", s, 2*s, false), load("good", 2*s, 3*s, true), load("slow", 6*s, 8*s, true)},
	}, bad: []string{harness.CheckLoadedSource}},
	{name: "unobserved: an invalid source loads", h: harness.History{
		Ops: []harness.Op{from(creates, "invalid"), starts}, Events: running,
	}, bad: []string{harness.CheckLoadedSource}},
	{name: "unobserved: an invalid source is rejected", h: harness.History{
		Ops: []harness.Op{from(creates, "invalid"), starts}, Events: loadFails("not_executable"),
	}},
	{name: "unobserved: a valid source is rejected", h: harness.History{
		Ops: []harness.Op{creates, starts}, Events: loadFails("not_executable"),
	}, bad: []string{harness.CheckLoadedSource}},
	{name: "a sound source fails on a full disk", h: failsBesideFullDisk(3 * s)},
	{name: "a sound source fails before a disk is full", h: failsBesideFullDisk(5 * s), bad: []string{harness.CheckLostStart}},
	{name: "uncertain create", h: harness.History{
		Ops: []harness.Op{func() harness.Op {
			o := unanswered("c.1", harness.KindCreate, 0)
			o.Key, o.Worker.Name = "", "w"
			return o
		}(), starts}, Events: running,
	}},
}

// TestCheck_Catalog ensures that each history fails exactly the expected worker checks.
func TestCheck_Catalog(t *testing.T) {
	for _, tc := range catalogHistories {
		t.Run(tc.name, func(t *testing.T) {
			tc.h.Meta = meta(10 * s)
			tc.h.Meta.Bounds.Wanted, tc.h.Meta.Bounds.Sound = nil, []string{"good"}
			tc.h.Meta.Bounds.Invalid = []string{"invalid"}
			var bad []string
			for _, v := range harness.Check(&tc.h) {
				switch v.Check {
				case harness.CheckCatalogRecord, harness.CheckCatalogEvents, harness.CheckLostStart, harness.CheckLoadedSource:
					if !v.OK {
						bad = append(bad, v.Check)
						t.Logf("%s: %q", v.Check, v.Faults)
					}
				}
			}
			if !slices.Equal(bad, tc.bad) {
				t.Errorf("failed checks: got %v, want %v", bad, tc.bad)
			}
		})
	}
}
