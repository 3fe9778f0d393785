package miwnode

import (
	"context"
	"fmt"
	"iter"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// WorkerEvent is a change of a worker.
type WorkerEvent struct {
	// Type is the name that "miwnode events" shows: "worker.created", "worker.loaded",
	// "worker.load_failed", "worker.reloading", "worker.start_requested", "worker.start_withdrawn",
	// "worker.started", "worker.stopped", "worker.failed" or "worker.deleted". A release may add
	// others. A failed run that is retried is no event; see the Failing field of [Worker].
	Type string
	// WorkerID and Name identify the worker, which may have been deleted since.
	WorkerID, Name string
	// State is the worker's state after the change or, for a deletion, before it.
	State WorkerState
	// At is the time of the change.
	At time.Time
	// Error is the message of the failure in "worker.load_failed" and "worker.failed", and otherwise "".
	Error string
}

// Events returns the changes of all workers from the time of the call, in the cluster's order. It waits
// for Run and a quorum to find that point. A change that follows the call is reported even if the loop
// starts later, so a program that calls Events and then [Workers.List] misses nothing. While the replica
// is cut off from the cluster, its events are delayed.
//
// The sequence ends only with an error: the cause of ctx, [ErrClosing] once Run has returned, an error
// of the first wait, or [ErrWrongState] for a gap. A gap means that events may have been missed, because
// the cluster was recovered, or the loop or the replica fell behind the cluster's last 65,536 or so
// events of all kinds. To continue after a gap, call Events and List again.
func (ws *Workers) Events(ctx context.Context) iter.Seq2[WorkerEvent, error] {
	err := ws.app.catchUp(ctx, fsm.WorkersGroup)
	v := ws.app.svc.Cluster.View()
	cluster, start := v.Cluster().ID, fsm.AfterRevision(v.Revision())
	return func(yield func(WorkerEvent, error) bool) {
		err := err
		if err == nil {
			err = ws.follow(ctx, cluster, start, yield)
		}
		if err != nil {
			yield(WorkerEvent{}, fmt.Errorf("watch workers: %w", err))
		}
	}
}

// follow yields the worker events after since. It returns nil if yield has returned false.
func (ws *Workers) follow(ctx context.Context, cluster string, since fsm.EventID, yield func(WorkerEvent, error) bool) (err error) {
	// Other events evict those of workers. With a narrower topic, since would fall behind in a quiet period.
	if waitErr := ws.app.await(ctx, func() bool {
		v := ws.app.svc.Cluster.View()
		events, complete := v.Events(since)
		if !complete || v.Cluster().ID != cluster {
			err = fsm.Errorf(fsm.CodeWrongState, "events may have been missed, because the reader fell behind or the cluster was recovered: call Events and List again")
			return true
		}
		since = fsm.AfterRevision(v.Revision())
		for e := range events {
			if err = context.Cause(ctx); err != nil || e.Worker != nil && !yield(workerEventOf(e), nil) {
				return true
			}
		}
		return false
	}, fsm.AllTopic); waitErr != nil {
		return waitErr
	}
	return err
}

func workerEventOf(e *fsm.Event) WorkerEvent {
	event := WorkerEvent{
		Type: e.Type.String(), WorkerID: strings.TrimPrefix(e.Key, fsm.WorkerKey("")), Name: e.Worker.Name,
		State: e.Worker.State, At: time.Unix(0, e.At),
	}
	if e.Worker.Error != nil {
		event.Error = e.Worker.Error.Message
	}
	return event
}
