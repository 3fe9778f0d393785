package worker

import (
	"cmp"
	"slices"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/workercode"
)

// mayStart reports whether a unit that was loaded from the record loaded may start a run, given the
// worker's record now and whether the unit has run under this grant. DESIGN.md has the rule, under
// "Withdrawn code".
func mayStart(loaded, now *fsm.Worker, ran bool) bool {
	current := now.Loaded == loaded.Loaded
	switch {
	case !now.Wanted():
		return false
	case current && now.State != fsm.WorkerLoading:
		return true
	case rolledBack(now, loaded.Current):
		return false
	}
	return current || ran
}

// rolledBack reports whether a reload that followed src has asked for the code before src.
func rolledBack(w *fsm.Worker, src *fsm.Source) bool {
	i := slices.Index(w.History, *src)
	if i < 0 {
		return false
	}
	previous := workercode.Previous(&fsm.Worker{Runtime: w.Runtime, Current: src, History: w.History[:i]})
	return previous != nil && slices.ContainsFunc(w.History[i:], func(s fsm.Source) bool {
		return cmp.Or(s.SHA256, s.Text) == cmp.Or(previous.SHA256, previous.Text) // a function has no digest
	})
}
