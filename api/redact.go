package api

import (
	"net/url"
	"strings"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/artifact"
	"github.com/miwnode/miwnode/internal/base/lazyregexp"
	"github.com/miwnode/miwnode/internal/wire"
)

// This file removes what a worker was given from the responses to all roles but admin. The text
// of a worker's failure is hidden as a whole: the worker's code may have quoted a value in any
// encoding, and the text outlives the record that has the values. It also removes the values of
// checkpoints for the role read.

// hidden replaces text that the request's role may not see.
const hidden = "(hidden)"

// redact returns resp as the request's role may see it. It overwrites the slices and pointers
// that were made for the response, but nothing that resp shares with the replicated state.
func (c *call) redact(resp any) any {
	if c.role == roleAdmin {
		return resp
	}
	switch r := resp.(type) {
	case wire.Worker:
		redactWorker(&r)
		return r
	case wire.Group:
		redactGroup(&r)
		return r
	case wire.Event:
		redactEvent(&r)
		return r
	case wire.Workers:
		each(r.Workers, redactWorker)
	case wire.Groups:
		each(r.Groups, redactGroup)
	case wire.RecentEvents:
		each(r.Events, redactEvent)
	case wire.Leases:
		each(r.Leases, redactLease)
	case wire.Jobs:
		each(r.Jobs, redactJob)
	case wire.History:
		each(r.Entries, redactHistoryEntry)
	case wire.Checkpoints:
		if c.role != roleClient {
			each(r.Checkpoints, func(cp *wire.Checkpoint) { cp.Value = nil })
		}
	}
	return resp
}

func each[T any](list []T, edit func(*T)) {
	for i := range list {
		edit(&list[i])
	}
}

func redactWorker(w *wire.Worker) {
	w.Redacted, w.Args, w.Config = true, nil, nil
	for name := range w.Env {
		w.Env[name] = ""
	}
	w.Source = redactSource(w.Source)
	if w.Next != nil {
		w.Next.Source = redactSource(w.Next.Source)
	}
	each(w.History, func(s *wire.WorkerSource) { s.Source = redactSource(s.Source) })
	if w.Error != nil {
		w.Error.Message = redactFailure(w.Error.Message)
	}
	if w.Failing != nil {
		w.Failing.Error.Message = redactFailure(w.Failing.Error.Message)
	}
}

// redactSource removes the query and fragment of a URL, and hides one that may have a password.
func redactSource(source string) string {
	if !artifact.IsURL(source) {
		return source
	}
	u, err := url.Parse(source)
	// A password with an unescaped slash would be parsed as a part of the path.
	if err != nil || strings.Contains(source, "@") {
		return hidden
	}
	return (&url.URL{Scheme: u.Scheme, Host: u.Host, Path: u.Path, RawPath: u.RawPath}).String()
}

// exitStatus matches the failures of the exec and wasm runtimes that give only an exit status.
var exitStatus = lazyregexp.New(`^(command|module) (exited with code -?\d{1,10}|was terminated by signal \d{1,2} \([\w /]{1,32}\))$`)

// redactFailure hides the text of a worker's failure, unless it is only an exit status.
func redactFailure(text string) string {
	if text == "" || exitStatus().MatchString(text) {
		return text
	}
	return hidden
}

func isWorkerKey(key string) bool { return strings.HasPrefix(key, fsm.WorkerKey("")) }

func redactGroup(g *wire.Group) {
	if g.Name != fsm.WorkersGroup {
		return
	}
	for _, w := range g.Workloads {
		if w.Failure != nil {
			w.Failure.Error = redactFailure(w.Failure.Error)
		}
		redactStuck(w.Stuck)
	}
}

func redactLease(l *wire.Lease) {
	if isWorkerKey(l.Key) {
		redactStuck(l.Stuck)
	}
}

// redactStuck hides a worker's stack trace, which shows the arguments of its functions.
func redactStuck(s *wire.Stuck) {
	if s != nil {
		s.Detail = redactFailure(s.Detail)
	}
}

// redactJob hides the details of the runs under a worker's lease, which include its failures.
func redactJob(j *wire.Job) {
	each(j.Recent, func(r *wire.JobRun) {
		if isWorkerKey(r.LeaseKey) {
			r.Detail = redactFailure(r.Detail)
		}
	})
}

func redactHistoryEntry(e *wire.HistoryEntry) {
	switch e.EndReason {
	case "", "moved", "revoked", "overlap", "slept": // the reason is not a failure
	default:
		if isWorkerKey(e.Key) {
			e.Reason = redactFailure(e.Reason)
		}
	}
}

func redactEvent(e *wire.Event) {
	if e.Error != nil {
		e.Error.Message = redactFailure(e.Error.Message)
	}
	if e.Type == fsm.EventWorkloadFailed.String() && isWorkerKey(e.Key) {
		e.Detail = redactFailure(e.Detail)
	}
}

// redactWhy hides a worker's failures in the sentences that end with them. Unlike redact, it
// needs the view from which the response was built.
func (c *call) redactWhy(view *fsm.View, why wire.Why) wire.Why {
	if c.role == roleAdmin || why.Group != fsm.WorkersGroup {
		return why
	}
	hide := func(failure string) {
		for i, sentence := range why.Because {
			if head, ends := strings.CutSuffix(sentence, ": "+failure); ends {
				why.Because[i] = head + ": " + redactFailure(failure)
			}
		}
	}
	if w, ok := view.Worker(why.Workload); ok && !w.Wanted() && w.Error != nil {
		hide(w.Error.Message)
	} else if g, ok := view.Group(why.Group); ok {
		if w, wanted := g.Workload(why.Workload); wanted && w.Failure != nil {
			hide(w.Failure.Error)
		}
	}
	return why
}
