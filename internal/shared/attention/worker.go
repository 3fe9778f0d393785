package attention

import (
	"cmp"

	"github.com/miwnode/miwnode/fsm"
)

// WorkerRunsKey returns the key of the job that records a worker's failed runs. It is part of
// the stored state: do not change it.
func WorkerRunsKey(id string) string { return "miw/worker/" + id + "/runs" }

// failedWorkerRun reports a worker that is restarted under the lease that it holds.
func failedWorkerRun(v *fsm.View, w *fsm.Workload) (_ Finding, ok bool) {
	r := lastRun(v, WorkerRunsKey(w.Key), func(r *fsm.JobRun) bool { return r.Token == w.Lease.Token })
	if r == nil || r.Outcome != fsm.OutcomeFailed {
		return Finding{}, false
	}
	return Failed(w.LeaseKey, failures(int(r.Failure.GetCount()), nameOf(r.Who)), cmp.Or(r.Failure.GetMessage(), r.Detail), r.EndedAt), true
}

// examineWorkers returns the findings that the group of workers does not show, because the code
// in question is not meant to be running yet or any more.
func (f Facts) examineWorkers() (all []Finding) {
	for w := range f.View.Workers("") {
		summary := ""
		switch {
		case w.State == fsm.WorkerLoading && w.StartRequested && !w.Wanted():
			if _, driven := f.View.Lease(fsm.LoadKey(w.ID)); !driven {
				all = append(all, f.Unowned(fsm.WorkerKey(w.ID), "no available node can load it"))
			}
		case w.Error == nil:
		case w.State == fsm.WorkerFailed:
			summary = "it failed and is not restarted"
		case w.Wanted() && w.State != fsm.WorkerLoading && w.Next != nil:
			summary = "it keeps its old code, because the new code failed to load"
		case w.State == fsm.WorkerLoadFailed:
			summary = "it failed to load"
		}
		if summary != "" {
			all = append(all, Failed(fsm.WorkerKey(w.ID), summary, w.Error.Message, w.ChangedAt))
		}
	}
	return all
}
