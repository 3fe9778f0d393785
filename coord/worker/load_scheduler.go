package worker

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
)

// maxDrives limits concurrent drives on an instance. Most drives are waiting for a proposal to
// commit; Config.MaxLoads limits the loading itself.
const maxDrives = 64

// retryBackoff is the delay before retrying a failed drive, proposal or local reload.
var retryBackoff = coord.Backoff{Initial: 250 * time.Millisecond, Max: 10 * time.Second}

// loadScheduler tracks the loading workers of the cluster and starts drives on this instance,
// for one Catalog.Run. Only the goroutine of run may access its mutable fields; other
// goroutines use post.
type loadScheduler struct {
	*Catalog
	ctx       context.Context
	callbacks chan func()
	done      chan struct{}  // closed when run stops receiving callbacks
	work      sync.WaitGroup // drives in progress

	since   fsm.EventID          // events up to here have been handled
	inputs  uint64               // the group's Inputs when members was read
	members []candidate          // in join order
	tasks   map[string]*loadTask // by ID of loading worker
	waiting []string             // IDs of workers queued because of maxDrives
	driving int
}

// loadTask is the scheduler's state for one loading worker.
type loadTask struct {
	loadStatus
	worker   *fsm.Worker
	cancel   context.CancelFunc // cancels the local drive; nil if there is none
	queued   bool               // in waiting
	failures int                // consecutive failed drives
	timer    *time.Timer
}

func newLoadScheduler(c *Catalog) *loadScheduler {
	return &loadScheduler{Catalog: c, callbacks: make(chan func()), done: make(chan struct{}), tasks: make(map[string]*loadTask)}
}

// post runs a function on the scheduler's goroutine, unless the scheduler has stopped.
func (s *loadScheduler) post(callback func()) {
	select {
	case s.callbacks <- callback:
	case <-s.done:
	}
}

// run schedules loads until ctx is done or the node closes.
func (s *loadScheduler) run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer s.work.Wait()
	defer close(s.done)
	defer cancel()
	s.ctx = ctx
	wake, unwatch := s.c.Watch(fsm.WorkersTopic, fsm.GroupTopic(fsm.WorkersGroup))
	defer unwatch()
	defer func() {
		for id := range s.tasks {
			s.drop(id)
		}
	}()
	var all <-chan struct{} // includes lease changes; watched only while a worker is loading
	stopAll := func() {}
	defer func() { stopAll() }()
	s.scanAll()
	for {
		switch busy := len(s.tasks) > 0; {
		case busy && all == nil:
			all, stopAll = s.c.Watch(fsm.AllTopic)
			s.handleEvents() // catch up on events from before the watch
		case !busy && all != nil:
			stopAll()
			all, stopAll = nil, func() {}
		}
		select {
		case <-ctx.Done():
			return
		case <-s.c.Holder().Closing():
			return
		case <-wake:
			s.handleEvents()
		case <-all:
			s.handleEvents()
		case id := <-s.loadRequests:
			s.update(s.c.View(), id, causeLocalRequest)
		case callback := <-s.callbacks:
			callback()
		}
	}
}

// scanAll updates every loading worker. It runs at startup and whenever events are missing,
// because the scheduler fell behind or the replica was restored from a snapshot.
func (s *loadScheduler) scanAll() {
	v := s.c.View()
	s.since = fsm.AfterRevision(v.Revision())
	s.readMembers(v)
	for id := range s.tasks {
		s.update(v, id, causeChange)
	}
	for w := range v.LoadingWorkers() {
		if s.tasks[w.ID] == nil {
			s.update(v, w.ID, causeChange)
		}
	}
}

// handleEvents updates the workers affected by events since the last call.
func (s *loadScheduler) handleEvents() {
	v := s.c.View()
	events, complete := v.Events(s.since)
	if !complete {
		s.scanAll()
		return
	}
	s.since = fsm.AfterRevision(v.Revision())
	for e := range events {
		switch e.Type {
		case fsm.EventWorkerCreated, fsm.EventWorkerReloading:
			s.update(v, idOf(e.Key), causeRequest)
		case fsm.EventWorkerLoaded, fsm.EventWorkerLoadFailed, fsm.EventWorkerDeleted:
			s.update(v, idOf(e.Key), causeChange)
		case fsm.EventLeaseGranted, fsm.EventLeaseEnded:
			id, ok := loadOf(e.Key)
			if task := s.tasks[id]; ok && task != nil && task.cancel != nil && e.Type == fsm.EventLeaseEnded && e.Who.InstanceID == s.c.InstanceID() {
				task.cancel() // this instance lost the load lease
			}
			if ok {
				s.update(v, id, causeChange)
			}
		}
	}
	s.readMembers(v)
}

func idOf(key string) string { return strings.TrimPrefix(key, fsm.WorkersGroup+"/") }

// loadOf returns the worker ID in the key of a load lease.
func loadOf(key string) (id string, ok bool) {
	id, ok = strings.CutPrefix(key, "miw/worker/")
	if !ok {
		return "", false
	}
	return strings.CutSuffix(id, "/load")
}

// readMembers refreshes the group's members and, if they changed, reschedules the loads that
// have no driver.
func (s *loadScheduler) readMembers(v *fsm.View) {
	g, known := v.Group(fsm.WorkersGroup)
	if !known || g.Inputs == s.inputs {
		return
	}
	s.inputs = g.Inputs
	var members []candidate
	for m, session := range g.Members() {
		members = append(members, candidate{member: m, instance: session.InstanceID, available: !session.Draining() && !session.Cordoned()})
	}
	if slices.Equal(members, s.members) {
		return
	}
	s.members = members
	for id, task := range s.tasks {
		if !task.driven && task.cancel == nil {
			s.schedule(id, task)
		}
	}
}

// updateCause is the reason for updating a loadTask.
type updateCause uint8

const (
	causeChange       updateCause = iota // the worker or its load lease changed
	causeRequest                         // some instance has just received a create or reload request
	causeLocalRequest                    // this instance received the request
)

// update brings a worker's task in line with the replica and schedules it.
func (s *loadScheduler) update(v *fsm.View, id string, cause updateCause) {
	w, known := v.Worker(id)
	if !known || w.State != fsm.WorkerLoading {
		s.drop(id)
		return
	}
	task := s.tasks[id]
	if task == nil {
		task = &loadTask{loadStatus: loadStatus{justRequested: cause != causeChange, undrivenSince: time.Now()}}
		s.tasks[id] = task
	}
	task.requestedHere = task.requestedHere || cause == causeLocalRequest
	was := task.driven
	task.worker = w
	_, task.driven = v.Lease(fsm.LoadKey(id))
	if was && !task.driven {
		task.undrivenSince, task.justRequested, task.requestedHere = time.Now(), false, false
	}
	s.schedule(id, task)
}

// schedule takes the action that is due for a worker, or sets a timer for it.
func (s *loadScheduler) schedule(id string, task *loadTask) {
	if task.cancel != nil || task.queued {
		return
	}
	if task.timer != nil {
		task.timer.Stop()
		task.timer = nil
	}
	members, unprovided := candidatesFor(s.members, task.worker.Needs(task.worker.Next))
	switch {
	case !unprovided:
		task.unprovidedSince = time.Time{}
	case task.unprovidedSince.IsZero():
		task.unprovidedSince = time.Now()
	}
	switch next, at := decide(id, s.c.InstanceID(), members, task.loadStatus, time.Now()); next {
	case actionDrive:
		if s.driving == maxDrives {
			task.queued = true
			s.waiting = append(s.waiting, id)
			return
		}
		s.start(id, task, s.drive)
	case actionGiveUp:
		s.start(id, task, s.giveUp)
	case actionWait:
		if !at.IsZero() {
			s.scheduleAfter(id, task, time.Until(at))
		}
	}
}

// scheduleAfter calls schedule after a delay.
func (s *loadScheduler) scheduleAfter(id string, task *loadTask, after time.Duration) {
	task.timer = time.AfterFunc(after, func() {
		s.post(func() {
			if s.tasks[id] == task {
				s.schedule(id, task)
			}
		})
	})
}

// start runs do, which is drive or giveUp, in the background.
func (s *loadScheduler) start(id string, task *loadTask, do func(context.Context, *fsm.Worker) error) {
	ctx, cancel := context.WithCancel(s.ctx)
	task.cancel = cancel
	s.driving++
	w := task.worker
	s.work.Go(func() {
		defer cancel()
		err := do(ctx, w)
		s.post(func() { s.finished(id, task, err) })
	})
}

// finished handles the result of start. After an error, the task is retried.
func (s *loadScheduler) finished(id string, task *loadTask, err error) {
	s.driving--
	task.cancel, task.requestedHere = nil, false
	if s.tasks[id] == task {
		v := s.c.View()
		if err == nil {
			task.failures = 0
			s.update(v, id, causeChange)
		} else {
			task.failures++
			task.undrivenSince = time.Now()
			s.log.Warn("could not drive worker load; retrying", slog.String("worker_id", id), slog.Any("error", err))
			s.scheduleAfter(id, task, retryBackoff.Delay(task.failures, 0))
		}
	}
	for len(s.waiting) > 0 && s.driving < maxDrives {
		next := s.waiting[0]
		s.waiting = s.waiting[1:]
		if task := s.tasks[next]; task != nil && task.queued {
			task.queued = false
			s.schedule(next, task)
		}
	}
}

// drop removes the task of a worker and cancels its drive.
func (s *loadScheduler) drop(id string) {
	task := s.tasks[id]
	if task == nil {
		return
	}
	delete(s.tasks, id)
	if task.timer != nil {
		task.timer.Stop()
	}
	if task.cancel != nil {
		task.cancel()
	}
}
