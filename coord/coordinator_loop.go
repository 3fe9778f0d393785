package coord

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// coordinatorLoop is one Run of a Coordinator. The goroutine of Run owns it; the others
// send it what happened, as a func.
type coordinatorLoop struct {
	*Coordinator
	monitor    *sessionMonitor
	runs       context.Context // ends when the runs are to finish
	finish     func()          // ends runs
	leaveGroup func()          // ends the membership
	inbox      chan func()
	done       chan struct{}  // closed when nobody listens to news any more
	wg         sync.WaitGroup // goroutines that must end before Run returns

	session          *session // under which the instance is a member, nil before it is
	wake             <-chan struct{}
	unwatch          func()
	since            fsm.EventID      // up to there the events are dealt with
	plannerStarted   bool             // the planner was started
	handoverDeadline <-chan time.Time // Run is to return, but until then the next owners may get ready
	stopped          bool             // Run is to return
	left             bool             // and the group was told
}

func newCoordinatorLoop(c *Coordinator, mon *sessionMonitor) *coordinatorLoop {
	return &coordinatorLoop{Coordinator: c, monitor: mon, inbox: make(chan func()), done: make(chan struct{}), unwatch: func() {}}
}

// post has f run by the owner.
func (cl *coordinatorLoop) post(f func()) {
	select {
	case cl.inbox <- f:
	case <-cl.done:
	}
}

func (cl *coordinatorLoop) run(ctx context.Context) {
	base := context.WithoutCancel(ctx)
	member, leaveGroup := context.WithCancel(base)
	runs, finish := context.WithCancel(base)
	defer leaveGroup()
	defer finish()
	cl.runs, cl.finish, cl.leaveGroup = runs, finish, leaveGroup
	cl.stopping.Store(false)
	cl.log.Info("coordinator starts", slog.String("instance", cl.c.InstanceID()), slog.Int("workloads", len(cl.workloads)), slog.Any("runtimes", cl.group.Runtimes))
	cl.wg.Go(func() {
		cl.keepJoined(member)
		cl.post(func() { cl.left = true })
	})

	stop, closing := ctx.Done(), cl.c.Closing()
	for !cl.stopped || !cl.left || len(cl.local) > 0 {
		select {
		case <-stop:
			stop = nil
			cl.halt()
		case <-closing:
			closing = nil
			cl.halt()
		case <-cl.handoverDeadline:
			cl.stop()
		case <-cl.wake:
			cl.processEvents()
		case f := <-cl.inbox:
			f()
		}
		if cl.handoverDeadline != nil && !cl.any((*localWorkload).busy) {
			cl.stop()
		}
		if cl.stopped && len(cl.local) == 0 {
			cl.leaveGroup()
		}
	}
	close(cl.done)
	cl.setSession(nil)
	cl.wg.Wait()
	cl.log.Info("coordinator stopped")
}

// halt is the beginning of the end. Where the node closes, its instance drains,
// and what is here may first wait for its next owners to get ready.
func (cl *coordinatorLoop) halt() {
	if cl.stopped || cl.handoverDeadline != nil {
		return
	}
	if cl.any(func(lw *localWorkload) bool { return lw.busy() && cl.handsOver(lw.workload.Key) }) && cl.nodeCloses() {
		cl.handoverDeadline = time.After(cl.cfg.DrainTimeout / 2)
		return
	}
	cl.stop()
}

func (cl *coordinatorLoop) any(is func(*localWorkload) bool) bool {
	for _, lw := range cl.local {
		if is(lw) {
			return true
		}
	}
	return false
}

// nodeCloseWindow is how far apart a program may end its Coordinators and their node.
const nodeCloseWindow = 100 * time.Millisecond

func (cl *coordinatorLoop) nodeCloses() bool {
	select {
	case <-cl.c.Closing():
		return true
	case <-time.After(nodeCloseWindow):
		return false
	}
}

// stop asks the runs to finish, and then leaves the group. Who leaves names no
// successor, and what one has got ready meanwhile would be lost: where the node
// closes, and so takes nothing new, the runs are released first.
func (cl *coordinatorLoop) stop() {
	handsOver := cl.handoverDeadline != nil
	cl.handoverDeadline, cl.stopped = nil, true
	cl.stopping.Store(true)
	for _, lw := range cl.local {
		if !lw.busy() {
			cl.close(lw)
		}
	}
	cl.finish()
	if !handsOver {
		cl.leaveGroup()
	}
}

// keepJoined is a member of the group, with one session after the other, until
// ctx ends; then it leaves.
func (cl *coordinatorLoop) keepJoined(ctx context.Context) {
	failures := 0
	for ctx.Err() == nil {
		id, err := cl.c.Session(ctx)
		if err == nil {
			sess := cl.monitor.session(id)
			scoped := within(ctx, sess.ending)
			if err = cl.join(scoped, id); err == nil {
				failures = 0
				cl.post(func() { cl.setSession(sess) })
				<-scoped.Done()
				cl.setJoined(false, "")
			}
			scoped.end()
			if ctx.Err() != nil {
				cl.leave(ctx, id, sess.ending)
			} else if sess.ending.Err() != nil {
				cl.wg.Go(func() { cl.leaveLostSession(ctx, id) })
			}
			if err != nil {
				sess.unref()
			}
		}
		if err == nil || ctx.Err() != nil {
			continue
		}
		failures++
		cl.setJoined(false, err.Error())
		cl.log.Warn("can't join the group; trying again", slog.Any("error", err))
		_ = pause(ctx, Backoff{Initial: cl.c.RenewInterval() / 2, Max: 10 * time.Second}.Delay(failures, 0))
	}
}

func (cl *coordinatorLoop) setJoined(joined bool, fault string) {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	cl.joined, cl.joinErr = joined, fault
}

// join declares what this instance can run.
func (cl *coordinatorLoop) join(ctx context.Context, session string) error {
	submit := func(op fsm.Op) error {
		res, err := cl.c.Submit(ctx, op)
		if err == nil {
			err = fsm.ResultErr(res)
		}
		return err
	}
	for tries := 1; ; tries++ {
		if _, known := cl.c.View().Catalog(cl.catalog); !known {
			for _, part := range cl.parts {
				if err := submit(part); err != nil {
					return err
				}
			}
		}
		err := submit(&fsm.JoinGroup{
			Group: cl.group.Name, SessionId: session, CatalogHash: cl.catalog, Runtimes: cl.group.Runtimes, Capacity: cl.group.Capacity,
			Embedded: true, Prepares: cl.cfg.Prepare != nil, Settings: cl.group.settings(),
		})
		// A catalog that nobody refers to is forgotten before long.
		if !errors.Is(err, fsm.ErrNotFound) || tries == 3 {
			return err
		}
	}
}

// leave tells the group that this instance is no member any more, whatever the
// copy says: an answer to the joining may have been lost. A member that runs
// nothing would be granted its share again and again. So it goes on until that
// gets through or the session is over; while the node closes, which ends the
// session, not for long.
func (cl *coordinatorLoop) leave(ctx context.Context, session string, ending context.Context) {
	scoped := within(context.WithoutCancel(ctx), ending)
	defer scoped.end()
	for first := true; scoped.Err() == nil && (first || cl.c.Trusted(session) > 0); first = false {
		limit, cancel := context.WithTimeout(scoped, releaseTimeout)
		res, err := cl.c.Submit(limit, &fsm.LeaveGroup{Group: cl.group.Name, SessionId: session})
		cancel()
		if err == nil {
			err = fsm.ResultErr(res)
		}
		switch fsm.CodeOf(err) {
		case 0, fsm.CodeNotFound, fsm.CodeSessionExpired:
			return
		}
		cl.log.Warn("the group does not know yet that this instance leaves", slog.Any("error", err))
		select {
		case <-cl.c.Closing():
			return
		default:
			_ = pause(scoped, cl.c.RenewInterval()/4)
		}
	}
}

// leaveLostSession tells the group that a session of this instance takes nothing more: it
// is lost, but lives on while runs under it return, and what the group granted
// it would be given up at once.
func (cl *coordinatorLoop) leaveLostSession(ctx context.Context, session string) {
	ctx, cancel := context.WithTimeout(ctx, MaxSessionTTL)
	defer cancel()
	cl.submitWithRetry(ctx, &fsm.LeaveGroup{Group: cl.group.Name, SessionId: session}) // else its end says so
}

// submitWithRetry repeats op until it is done or refused, or ctx ends. A refusal means
// that the copy is about to say something else.
func (cl *coordinatorLoop) submitWithRetry(ctx context.Context, op fsm.Op) {
	for {
		if _, err := cl.c.Submit(ctx, op); err == nil || pause(ctx, cl.c.RenewInterval()/4) != nil {
			return
		}
	}
}

// setSession serves the grants of a session from now on, nil: of none.
func (cl *coordinatorLoop) setSession(sess *session) {
	cl.unwatch()
	if cl.session != nil {
		cl.session.unref()
	}
	cl.session, cl.wake, cl.unwatch = sess, nil, func() {}
	if sess == nil {
		return
	}
	cl.wake, cl.unwatch = cl.c.Watch(fsm.SessionTopic(sess.id))
	cl.setJoined(true, "")
	cl.log.Info("joined the group")
	if !cl.plannerStarted && !cl.stopped {
		cl.plannerStarted = true
		cl.startPlanner()
	}
	cl.reconcileAll()
}

// startPlanner queues for planning, until the Run ends.
func (cl *coordinatorLoop) startPlanner() {
	ctx, cancel := context.WithCancel(context.WithoutCancel(cl.runs))
	context.AfterFunc(cl.runs, cancel)
	cl.wg.Go(func() {
		defer cancel()
		if err := cl.planner.runner().Run(ctx); err != nil {
			cl.log.Error("planner ended", slog.Any("error", err))
		}
	})
}

// reconcileAll looks at everything that the session has or is to get. It is for a
// session that is new here, and for a copy that came as a whole.
func (cl *coordinatorLoop) reconcileAll() {
	v := cl.c.View()
	cl.since = fsm.AfterRevision(v.Revision())
	for key := range cl.local {
		cl.reconcile(v, key)
	}
	for l := range v.SessionLeases(cl.session.id) {
		if l.Group == cl.group.Name {
			cl.reconcile(v, cl.workloadOf(l.Key))
		}
	}
	for l := range v.Successions(cl.session.id) {
		if l.Group == cl.group.Name {
			cl.reconcile(v, cl.workloadOf(l.Key))
		}
	}
}

func (cl *coordinatorLoop) workloadOf(key string) string { return key[len(cl.group.Name)+1:] }

// processEvents looks at what the events since the last time concern.
func (cl *coordinatorLoop) processEvents() {
	v := cl.c.View()
	events, whole := v.Events(cl.since)
	if !whole {
		cl.reconcileAll()
		return
	}
	cl.since = fsm.AfterRevision(v.Revision())
	self, prefix := cl.c.InstanceID(), fsm.WorkloadKey(cl.group.Name, "")
	for e := range events {
		if !strings.HasPrefix(e.Key, prefix) {
			continue
		}
		workload := cl.workloadOf(e.Key)
		lw := cl.local[workload]
		switch e.Type {
		case fsm.EventLeaseGranted, fsm.EventLeaseEnded, fsm.EventLeaseTransferring, fsm.EventWorkloadPreparing, fsm.EventWorkloadKept:
			if lw != nil || e.Who.InstanceID == self || e.Note.To == self {
				cl.reconcile(v, workload)
			}
		case fsm.EventWorkloadFailed:
			if lw != nil && lw.token == e.Token {
				cl.watchRecovery(lw) // its next owner could not prepare
			}
		}
	}
}
