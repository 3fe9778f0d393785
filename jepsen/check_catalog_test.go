package jepsen_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/jepsen"
)

// wk is the key of the worker in the histories below.
const wk = "workers/x"

// workerEvents returns the events of one revision, given their types, their caller and the
// resulting state. A "!" after the state means that a start is requested.
func workerEvents(rev uint64, at time.Duration, types, by, state string) (all []jepsen.Event) {
	state, starts := strings.CutSuffix(state, "!")
	for i, what := range strings.Fields(types) {
		all = append(all, jepsen.Event{
			Revision: rev, Position: uint32(i + 1), Type: "worker." + what, Key: wk, By: by, Reader: "n1", At: at,
			Worker: &jepsen.WorkerSeen{Name: "w", State: state, StartRequested: starts},
		})
	}
	return all
}

// workerCall returns a successful call on the worker.
func workerCall(by string, kind jepsen.Kind, call, ret time.Duration, etag uint64) jepsen.Op {
	return jepsen.Op{Stream: 1, Kind: kind, Key: wk, By: by, Call: call, Return: ret, Outcome: jepsen.OK, Got: etag, Worker: &jepsen.WorkerSeen{Source: "good"}}
}

func refused(by string, kind jepsen.Kind, call, ret time.Duration, demands uint64, code string) jepsen.Op {
	o := workerCall(by, kind, call, ret, 0)
	o.Token, o.Outcome, o.Code = demands, jepsen.Refused, code
	return o
}

// unanswered returns a call with an unknown outcome.
func unanswered(by string, kind jepsen.Kind, call time.Duration) jepsen.Op {
	o := workerCall(by, kind, call, jepsen.Never, 0)
	o.Stream, o.Outcome, o.Code = 2, jepsen.Uncertain, "uncertain"
	return o
}

// shown returns a read of the worker. who is "rest" for the final read.
func shown(who string, at time.Duration, etag uint64, state string) jepsen.Op {
	state, starts := strings.CutSuffix(state, "!")
	o := workerCall("", jepsen.KindShow, at, at+s/10, etag)
	o.Stream, o.Who, o.Worker = 3, who, &jepsen.WorkerSeen{Source: "good", State: state, StartRequested: starts}
	return o
}

// failing sets the source and the error of the worker in a read.
func failing(o jepsen.Op, source, err string) jepsen.Op {
	return with(o, func(w *jepsen.WorkerSeen) { w.Source, w.Error = source, err })
}

func with(o jepsen.Op, change func(*jepsen.WorkerSeen)) jepsen.Op {
	w := *o.Worker
	change(&w)
	o.Worker = &w
	return o
}

func demands(o jepsen.Op, etag uint64) jepsen.Op { o.Token = etag; return o }

func tagged(o jepsen.Op, tags string) jepsen.Op {
	return with(o, func(w *jepsen.WorkerSeen) { w.Tags = tags })
}

func from(o jepsen.Op, source string) jepsen.Op {
	return with(o, func(w *jepsen.WorkerSeen) { w.Source = source })
}

// load returns a load of the worker's code.
func load(source string, from, until time.Duration, ok bool) jepsen.Loading {
	return jepsen.Loading{Proc: "n1/1", Key: wk, Source: source, Start: from, Stop: until, OK: ok}
}

func workerRun(from, until time.Duration) jepsen.Run {
	return jepsen.Run{Proc: "n1/1", Node: "n1", Key: wk, Token: 9, Start: from, Stop: until, End: "open"}
}

// Most histories below begin with a worker that is created, started while loading, and then
// loaded.
var (
	creates   = workerCall("c.1", jepsen.KindCreate, 0, s, 1)
	starts    = workerCall("c.2", jepsen.KindStart, 2*s, 3*s, 3)
	created   = workerEvents(1, s, "created", "c.1", "loading")
	requested = workerEvents(2, 3*s, "start_requested", "c.2", "loading!")
	goes      = workerEvents(3, 4*s, "loaded started", "", "running")
	running   = slices.Concat(created, requested, goes)
	atRest9   = shown("rest", 9*s, 4, "running")
)

// loadFails returns the events of a started worker whose load fails at 4 s.
func loadFails(errorType string) []jepsen.Event {
	failed := workerEvents(3, 4*s, "load_failed", "", "load_failed!")
	failed[0].Worker.Error = errorType
	return slices.Concat(created, requested, failed)
}

func failsBesideFullDisk(fullFrom time.Duration) jepsen.History {
	return jepsen.History{
		Ops:     []jepsen.Op{creates, starts, failing(shown("rest", 9*s, 4, "load_failed!"), "good", "fetch_failed")},
		Events:  loadFails("fetch_failed"),
		Windows: []jepsen.Window{{Fault: jepsen.FaultDisk, Nodes: []string{"n1"}, From: fullFrom, To: 6 * s}},
	}
}

var catalogHistories = []struct {
	name string
	h    jepsen.History
	bad  []string
}{
	{name: "started while loading", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts, shown("c", 5*s, 4, "running"), atRest9}, Events: running, Runs: []jepsen.Run{workerRun(5*s, 10*s)},
	}},
	{name: "start request lost when the load ends", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts, shown("rest", 9*s, 4, "stopped")}, Events: slices.Concat(created, requested, workerEvents(3, 4*s, "loaded", "", "stopped")),
	}, bad: []string{jepsen.CheckCatalogEvents, jepsen.CheckLostStart}},
	{name: "acknowledged start has no effect", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts, shown("rest", 9*s, 4, "stopped")}, Events: slices.Concat(created, workerEvents(3, 4*s, "loaded", "", "stopped")),
	}, bad: []string{jepsen.CheckCatalogRecord, jepsen.CheckLostStart}},
	{name: "state is running but nothing runs", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts, atRest9}, Events: running, Runs: []jepsen.Run{workerRun(5*s, 6*s)},
	}, bad: []string{jepsen.CheckLostStart}},
	{name: "worker disappears", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts, refused("", jepsen.KindShow, 6*s, 7*s, 0, "not_found")}, Events: running,
	}, bad: []string{jepsen.CheckCatalogRecord}},
	{name: "stop after the start", h: jepsen.History{
		Ops:    []jepsen.Op{creates, starts, workerCall("c.3", jepsen.KindStop, 5*s, 6*s, 5), shown("rest", 9*s, 5, "stopped")},
		Events: slices.Concat(running, workerEvents(4, 6*s, "stopped", "c.3", "stopped")),
	}},
	{name: "stop before the start", h: jepsen.History{
		Ops: []jepsen.Op{
			creates, workerCall("c.0", jepsen.KindStop, s, s+s/2, 1), starts, shown("rest", 9*s, 4, "stopped"),
		}, Events: slices.Concat(created, requested, workerEvents(3, 4*s, "loaded", "", "stopped")),
	}, bad: []string{jepsen.CheckCatalogEvents, jepsen.CheckLostStart}},
	{name: "uncertain stop was applied", h: jepsen.History{
		Ops:    []jepsen.Op{creates, starts, unanswered("c.3", jepsen.KindStop, 5*s), shown("rest", 9*s, 5, "stopped")},
		Events: slices.Concat(running, workerEvents(4, 8*s, "stopped", "c.3", "stopped")),
	}},
	{name: "uncertain stop was not applied", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts, unanswered("c.3", jepsen.KindStop, 5*s), atRest9}, Events: running, Runs: []jepsen.Run{workerRun(5*s, 10*s)},
	}},
	{name: "stop event precedes its call", h: jepsen.History{
		Ops:    []jepsen.Op{creates, starts, unanswered("c.3", jepsen.KindStop, 8*s)},
		Events: slices.Concat(running, workerEvents(4, 6*s, "stopped", "c.3", "stopped")),
	}, bad: []string{jepsen.CheckCatalogRecord}},
	{name: "load fails with an error", h: jepsen.History{
		Ops:    []jepsen.Op{from(creates, "bad"), starts, failing(shown("rest", 9*s, 4, "load_failed!"), "bad", "invalid_module")},
		Events: slices.Concat(created, requested, workerEvents(3, 4*s, "load_failed", "", "load_failed!")),
	}},
	{name: "load fails without an error", h: jepsen.History{
		Ops:    []jepsen.Op{from(creates, "bad"), starts, failing(shown("rest", 9*s, 4, "load_failed!"), "bad", "")},
		Events: slices.Concat(created, requested, workerEvents(3, 4*s, "load_failed", "", "load_failed!")),
	}, bad: []string{jepsen.CheckLostStart}},
	{name: "sound source fails to load", h: jepsen.History{
		Ops:    []jepsen.Op{creates, starts, failing(shown("rest", 9*s, 4, "load_failed!"), "good", "load_failed")},
		Events: slices.Concat(created, requested, workerEvents(3, 4*s, "load_failed", "", "load_failed!")),
	}, bad: []string{jepsen.CheckLostStart}},
	{name: "run completes on its own", h: jepsen.History{
		Ops:    []jepsen.Op{from(creates, "done"), starts, failing(shown("rest", 9*s, 5, "stopped"), "done", "")},
		Events: slices.Concat(running, workerEvents(4, 6*s, "stopped", "", "stopped")),
	}},
	{name: "run completes before a reload with a sound source", h: jepsen.History{
		Ops: []jepsen.Op{from(creates, "done"), starts, workerCall("c.3", jepsen.KindReload, 6*s, 7*s, 6), shown("rest", 9*s, 7, "stopped")},
		Events: slices.Concat(running, workerEvents(4, 5*s, "stopped", "", "stopped"), workerEvents(5, 7*s, "reloading", "c.3", "loading"),
			workerEvents(6, 8*s, "loaded", "", "stopped")),
	}},
	{name: "two calls in one log entry", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts, workerCall("c.3", jepsen.KindStop, 5*s, 6*s, 5), func() jepsen.Op {
			o := workerCall("c.4", jepsen.KindStart, 5*s, 6*s, 6)
			o.Stream = 2
			return o
		}(), shown("rest", 9*s, 6, "running")},
		Events: slices.Concat(running, workerEvents(4, 6*s, "stopped", "c.3", "stopped"), func() []jepsen.Event {
			e := workerEvents(4, 6*s, "started", "c.4", "running")
			e[0].Position = 2
			return e
		}()),
		Runs: []jepsen.Run{workerRun(8*s, 10*s)},
	}},
	{name: "still loading at the end", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts, shown("rest", 9*s, 4, "loading!")}, Events: slices.Concat(created, requested),
	}, bad: []string{jepsen.CheckLostStart}},

	{name: "missing event", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts}, Events: slices.Concat(created, requested, workerEvents(4, 6*s, "stopped", "c.3", "stopped")),
	}, bad: []string{jepsen.CheckCatalogRecord, jepsen.CheckCatalogEvents}},
	{name: "duplicate event", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts}, Events: slices.Concat(running, workerEvents(4, 6*s, "started", "", "running")),
	}, bad: []string{jepsen.CheckCatalogRecord, jepsen.CheckCatalogEvents}},
	{name: "one call causes two changes", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts, workerCall("c.3", jepsen.KindReload, 5*s, 6*s, 5)},
		Events: slices.Concat(running, workerEvents(4, 6*s, "reloading", "c.3", "loading"), workerEvents(5, 6*s, "loaded", "", "running"),
			workerEvents(6, 6*s, "reloading", "c.3", "loading")),
	}, bad: []string{jepsen.CheckCatalogRecord, jepsen.CheckCatalogEvents}},
	{name: "running after the load without a started event", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts}, Events: slices.Concat(created, requested, workerEvents(3, 4*s, "loaded", "", "running")),
	}, bad: []string{jepsen.CheckCatalogEvents}},
	{name: "acknowledged reload has no event", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts, workerCall("c.3", jepsen.KindReload, 5*s, 6*s, 5)}, Events: running,
	}, bad: []string{jepsen.CheckCatalogRecord, jepsen.CheckCatalogEvents}},
	{name: "refused call has an event", h: jepsen.History{
		Ops: []jepsen.Op{creates, refused("c.2", jepsen.KindStart, 2*s, 3*s, 1, "etag_mismatch")}, Events: running,
	}, bad: []string{jepsen.CheckCatalogRecord, jepsen.CheckCatalogEvents}},
	{name: "event after the deletion", h: jepsen.History{
		Ops:    []jepsen.Op{creates, starts, workerCall("c.3", jepsen.KindDelete, 5*s, 6*s, 0)},
		Events: slices.Concat(running, workerEvents(4, 6*s, "deleted", "c.3", "running"), workerEvents(5, 7*s, "loaded", "", "running")),
	}, bad: []string{jepsen.CheckCatalogEvents}},
	{name: "running worker survives a failed reload", h: jepsen.History{
		Ops:    []jepsen.Op{creates, starts, from(workerCall("c.3", jepsen.KindReload, 5*s, 6*s, 5), "bad")},
		Events: slices.Concat(running, workerEvents(4, 6*s, "reloading", "c.3", "loading"), workerEvents(5, 7*s, "load_failed", "", "running")),
	}},
	{name: "stopped worker runs after a failed reload", h: jepsen.History{
		Ops:    []jepsen.Op{creates, workerCall("c.3", jepsen.KindReload, 5*s, 6*s, 4)},
		Events: slices.Concat(created, workerEvents(3, 4*s, "loaded", "", "stopped"), workerEvents(4, 6*s, "reloading", "c.3", "loading"), workerEvents(5, 7*s, "load_failed", "", "running")),
	}, bad: []string{jepsen.CheckCatalogEvents}},
	{name: "created twice under one key", h: jepsen.History{
		Ops: []jepsen.Op{creates}, Events: slices.Concat(created, []jepsen.Event{{
			Revision: 2, Position: 1, Type: "worker.created", Key: "workers/y", By: "c.1", Reader: "n1", At: s, Worker: &jepsen.WorkerSeen{Name: "w", State: "loading"},
		}}),
	}, bad: []string{jepsen.CheckCatalogRecord, jepsen.CheckCatalogEvents}},

	{name: "matching etag is accepted", h: jepsen.History{
		Ops: []jepsen.Op{creates, demands(workerCall("c.2", jepsen.KindStart, 2*s, 3*s, 3), 2), shown("c", 5*s, 4, "running")}, Events: running,
	}},
	{name: "stale etag is accepted", h: jepsen.History{
		Ops: []jepsen.Op{creates, tagged(workerCall("c.9", jepsen.KindTag, s, 2*s, 2), "a=b"), demands(workerCall("c.2", jepsen.KindStart, 2*s, 3*s, 3), 1)}, Events: running,
	}, bad: []string{jepsen.CheckCatalogRecord}},
	{name: "matching etag is refused", h: jepsen.History{
		Ops:    []jepsen.Op{creates, starts, shown("c", 5*s, 4, "running"), refused("c.3", jepsen.KindStop, 6*s, 7*s, 4, "etag_mismatch")},
		Events: running,
	}, bad: []string{jepsen.CheckCatalogRecord}},
	{name: "stale etag is refused", h: jepsen.History{
		Ops:    []jepsen.Op{creates, starts, shown("c", 5*s, 4, "running"), refused("c.3", jepsen.KindStop, 6*s, 7*s, 3, "etag_mismatch")},
		Events: running,
	}},
	{name: "etag decreases", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts, shown("c", 5*s, 6, "running"), shown("c", 6*s, 5, "running")}, Events: running,
	}, bad: []string{jepsen.CheckCatalogRecord}},
	{name: "tags are stored", h: jepsen.History{
		Ops:    []jepsen.Op{creates, starts, tagged(workerCall("c.9", jepsen.KindTag, 5*s, 6*s, 5), "a=b"), tagged(shown("c", 6*s, 5, "running"), "a=b")},
		Events: running,
	}},
	{name: "tags are lost", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts, tagged(workerCall("c.9", jepsen.KindTag, 5*s, 6*s, 5), "a=b"), shown("c", 6*s, 5, "running")}, Events: running,
	}, bad: []string{jepsen.CheckCatalogRecord}},
	{name: "uncertain tags are applied late", h: jepsen.History{
		Ops: []jepsen.Op{
			creates, starts, tagged(unanswered("c.9", jepsen.KindTag, 5*s), "a=b"),
			shown("c", 6*s, 4, "running"), tagged(shown("c", 7*s, 5, "running"), "a=b"),
		}, Events: running,
	}},
	{name: "read returns a stale state", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts, shown("c", 5*s, 3, "loading!")}, Events: running,
	}, bad: []string{jepsen.CheckCatalogRecord}},
	{name: "read returns a stale source", h: jepsen.History{
		Ops:    []jepsen.Op{creates, starts, from(workerCall("c.3", jepsen.KindReload, 5*s, 6*s, 5), "slow"), shown("c", 7*s, 6, "running")},
		Events: slices.Concat(running, workerEvents(4, 6*s, "reloading", "c.3", "loading"), workerEvents(5, 6*s+s/2, "loaded", "", "running")),
	}, bad: []string{jepsen.CheckCatalogRecord}},
	{name: "stop event without a call", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts}, Events: slices.Concat(running, workerEvents(4, 6*s, "stopped", "c.7", "stopped")),
	}, bad: []string{jepsen.CheckCatalogRecord}},
	{name: "wrong_state although the load did not fail", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts, refused("c.3", jepsen.KindStart, 5*s, 6*s, 0, "wrong_state")}, Events: running,
	}, bad: []string{jepsen.CheckCatalogRecord}},
	{name: "load succeeds", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts}, Events: running, Loads: []jepsen.Loading{load("good", s, 3*s, true)},
	}},
	{name: "second load attempt succeeds", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts}, Events: running, Loads: []jepsen.Loading{load("good", s, jepsen.Never, false), load("good", 2*s, 3*s, true)},
	}},
	{name: "loaded before the load returns", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts}, Events: running, Loads: []jepsen.Loading{load("good", s, 5*s, true)},
	}, bad: []string{jepsen.CheckLoadedSource}},
	{name: "loaded although all loads failed", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts}, Events: running, Loads: []jepsen.Loading{load("good", s, 3*s, false)},
	}, bad: []string{jepsen.CheckLoadedSource}},
	{name: "earlier result counts after a reload", h: jepsen.History{
		Ops:    []jepsen.Op{creates, starts, from(workerCall("c.3", jepsen.KindReload, 5*s, 6*s, 5), "slow")},
		Events: slices.Concat(running, workerEvents(4, 6*s, "reloading", "c.3", "loading"), workerEvents(5, 7*s, "loaded", "", "running")),
		Loads:  []jepsen.Loading{load("good", s, 3*s, true), load("good", 2*s, 6*s+s/2, true), load("slow", 6*s, 9*s, true)},
	}, bad: []string{jepsen.CheckLoadedSource}},
	{name: "earlier result counts after a reload of the same source", h: jepsen.History{
		Ops:    []jepsen.Op{creates, starts, from(workerCall("c.3", jepsen.KindReload, 5*s, 6*s, 5), "")},
		Events: slices.Concat(running, workerEvents(4, 6*s, "reloading", "c.3", "loading"), workerEvents(5, 7*s, "loaded", "", "running")),
		Loads:  []jepsen.Loading{load("good", s, 3*s, true), load("good", 2*s, 6*s+s/2, true)},
	}, bad: []string{jepsen.CheckLoadedSource}},
	{name: "reload loads the new source", h: jepsen.History{
		Ops:    []jepsen.Op{creates, starts, from(workerCall("c.3", jepsen.KindReload, 5*s, 6*s, 5), "slow")},
		Events: slices.Concat(running, workerEvents(4, 6*s, "reloading", "c.3", "loading"), workerEvents(5, 7*s, "loaded", "", "running")),
		Loads:  []jepsen.Loading{load("good", s, 3*s, true), load("slow", 6*s, 7*s, true)},
	}},
	{name: "hung load is abandoned", h: jepsen.History{
		Ops:    []jepsen.Op{from(creates, "hung"), starts},
		Events: slices.Concat(created, requested, workerEvents(3, 4*s, "load_failed", "", "load_failed!")),
		Loads:  []jepsen.Loading{load("hung", s, jepsen.Never, false)},
	}},
	{name: "earlier failure counts after a reload", h: jepsen.History{
		Ops:    []jepsen.Op{creates, starts, from(workerCall("c.3", jepsen.KindReload, 5*s, 6*s, 5), "slow")},
		Events: slices.Concat(running, workerEvents(4, 6*s, "reloading", "c.3", "loading"), workerEvents(5, 7*s, "load_failed", "", "running")),
		Loads:  []jepsen.Loading{load("good", s, 2*s, false), load("good", 2*s, 3*s, true), load("slow", 6*s, 8*s, true)},
	}, bad: []string{jepsen.CheckLoadedSource}},
	{name: "unobserved: an invalid source loads", h: jepsen.History{
		Ops: []jepsen.Op{from(creates, "invalid"), starts}, Events: running,
	}, bad: []string{jepsen.CheckLoadedSource}},
	{name: "unobserved: an invalid source is rejected", h: jepsen.History{
		Ops: []jepsen.Op{from(creates, "invalid"), starts}, Events: loadFails("not_executable"),
	}},
	{name: "unobserved: a valid source is rejected", h: jepsen.History{
		Ops: []jepsen.Op{creates, starts}, Events: loadFails("not_executable"),
	}, bad: []string{jepsen.CheckLoadedSource}},
	{name: "a sound source fails on a full disk", h: failsBesideFullDisk(3 * s)},
	{name: "a sound source fails before a disk is full", h: failsBesideFullDisk(5 * s), bad: []string{jepsen.CheckLostStart}},
	{name: "uncertain create", h: jepsen.History{
		Ops: []jepsen.Op{func() jepsen.Op {
			o := unanswered("c.1", jepsen.KindCreate, 0)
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
			for _, v := range jepsen.Check(&tc.h) {
				switch v.Check {
				case jepsen.CheckCatalogRecord, jepsen.CheckCatalogEvents, jepsen.CheckLostStart, jepsen.CheckLoadedSource:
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
