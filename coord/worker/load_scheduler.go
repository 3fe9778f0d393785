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

// maxDrives is how many loads an instance drives at a time, most of which wait
// for the cluster to take what they propose; Config.MaxLoads bounds the rest.
const maxDrives = 64

// retryBackoff is how long an instance waits that could not drive a load.
var retryBackoff = coord.Backoff{Initial: 250 * time.Millisecond, Max: 10 * time.Second}

// loadScheduler looks after the workers that are loading, for one Run of a Catalog.
// The goroutine of run owns it; the others send it what happened, as a func.
type loadScheduler struct {
	*Catalog
	ctx       context.Context
	callbacks chan func()
	done      chan struct{}  // closed when nobody listens any more
	work      sync.WaitGroup // drives

	since   fsm.EventID          // up to there the events are dealt with
	inputs  uint64               // of the group, as of members
	members []candidate          // in the order in which they joined
	tasks   map[string]*loadTask // of workers that are loading
	waiting []string             // workers to drive, once there is room
	driving int
}

// loadTask is what the foreman keeps of a worker that is loading.
type loadTask struct {
	loadStatus
	worker   *fsm.Worker
	cancel   context.CancelFunc // of the drive under way here, nil for none
	queued   bool               // in waiting
	failures int                // of drives, in a row
	timer    *time.Timer
}

func newLoadScheduler(c *Catalog) *loadScheduler {
	return &loadScheduler{Catalog: c, callbacks: make(chan func()), done: make(chan struct{}), tasks: make(map[string]*loadTask)}
}

// post has f run by the owner.
func (s *loadScheduler) post(callback func()) {
	select {
	case s.callbacks <- callback:
	case <-s.done:
	}
}

// run drives loads until ctx ends or the node closes.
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
	var all <-chan struct{} // woken by leases, too, while anything is loading
	stopAll := func() {}
	defer func() { stopAll() }()
	s.scanAll()
	for {
		switch busy := len(s.tasks) > 0; {
		case busy && all == nil:
			all, stopAll = s.c.Watch(fsm.AllTopic)
			s.handleEvents() // what happened before that
		case !busy && all != nil:
			stopAll()
			all, stopAll = nil, func() {}
		}
		select {
		case <-ctx.Done():
			return
		case <-s.c.Closing():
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

// scanAll looks at everything: at the beginning, and when the events are too far
// behind, or the copy came as a whole.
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

// handleEvents looks at what the events since the last time concern.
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
				task.cancel() // it was taken away
			}
			if ok {
				s.update(v, id, causeChange)
			}
		}
	}
	s.readMembers(v)
}

func idOf(key string) string { return strings.TrimPrefix(key, fsm.WorkersGroup+"/") }

// loadOf is the worker whose load the lease of key is for.
func loadOf(key string) (id string, ok bool) {
	id, ok = strings.CutPrefix(key, "miw/worker/")
	if !ok {
		return "", false
	}
	return strings.CutSuffix(id, "/load")
}

// readMembers reads who is in the group, and looks again at what nobody drives
// if that has changed.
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

// updateCause is why a worker that is loading is looked at.
type updateCause uint8

const (
	causeChange       updateCause = iota // something about it has changed
	causeRequest                         // somebody was asked to load it just now
	causeLocalRequest                    // this instance was
)

// update compares what is kept of a worker with the copy, and does what
// follows.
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

// schedule does what is to be done about a worker now, and comes back when there is
// something to be done later.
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

// scheduleAfter acts once more after a while.
func (s *loadScheduler) scheduleAfter(id string, task *loadTask, after time.Duration) {
	task.timer = time.AfterFunc(after, func() {
		s.post(func() {
			if s.tasks[id] == task {
				s.schedule(id, task)
			}
		})
	})
}

// start has what is done about a worker done in the background.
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

// finished is called when that is over: with an error, when it is to be tried again.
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
			s.log.Warn("could not see to the load of a worker; trying again", slog.String("worker_id", id), slog.Any("error", err))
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

// drop forgets a worker that is not loading any more.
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
