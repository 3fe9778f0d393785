package coord

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/meter"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/lease"
)

// coordinatorLoop is the event loop of one Coordinator.Run call. Only the goroutine of Run may
// access it; other goroutines send it functions through post.
type coordinatorLoop struct {
	*Coordinator
	runs       context.Context // cancelled when the runs should finish
	finish     func()          // cancels runs
	leaveGroup func()          // makes keepJoined leave the group
	inbox      chan func()
	done       chan struct{}  // closed when inbox is no longer read
	wg         sync.WaitGroup // goroutines that must exit before Run returns

	session          *lease.Session // the session that joined the group; nil before the first join
	wake             <-chan struct{}
	unwatch          func()
	since            fsm.EventID // last processed event
	ignored          bool        // a grant or a move was ignored because its workload was not declared
	plannerStarted   bool
	handoverDeadline <-chan time.Time // set while a stop waits for successors to prepare
	stopped          bool             // stop has been called
	left             bool             // keepJoined has returned
	measures         bool             // the group has had loads, or a run has called AddLoad
}

func newCoordinatorLoop(c *Coordinator) *coordinatorLoop {
	return &coordinatorLoop{Coordinator: c, inbox: make(chan func()), done: make(chan struct{}), unwatch: func() {}}
}

// post runs f on the loop's goroutine, unless the loop has exited.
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
	d := cl.declared.Load()
	cl.log.Debug("coordinator started", slog.String("instance", cl.c.InstanceID()), slog.Int("workloads", len(d.workloads)), slog.Any("runtimes", d.Runtimes))
	cl.wg.Go(func() {
		cl.keepJoined(member)
		cl.post(func() { cl.left = true })
	})

	stop, closing, sample := ctx.Done(), cl.c.Holder().Closing(), time.Tick(meter.Interval)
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
		case <-sample:
			cl.sampleLoads()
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
	cl.log.Debug("coordinator stopped")
}

// halt starts the shutdown. If the node is closing, its instance is draining, so local
// workloads may first wait for their successors to prepare.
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

// nodeCloseWindow is how long a stopping Coordinator waits to see whether its node is closing
// too.
const nodeCloseWindow = 100 * time.Millisecond

func (cl *coordinatorLoop) nodeCloses() bool {
	select {
	case <-cl.c.Holder().Closing():
		return true
	case <-time.After(nodeCloseWindow):
		return false
	}
}

// stop asks the runs to finish and then leaves the group. Leaving discards named successors
// and their preparation, so during a handover the loop leaves only after the runs are
// released. That is safe because a closing node receives no new work.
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

// keepJoined joins the group with each new session until ctx is cancelled, and then leaves it.
func (cl *coordinatorLoop) keepJoined(ctx context.Context) {
	failures := 0
	for ctx.Err() == nil {
		sess, err := cl.c.Holder().Session(ctx)
		lost := false
		if err == nil {
			id := sess.ID()
			scoped := within(ctx, sess.Ending())
			updated := cl.updated.Wait()
			if err = cl.refusal.Note(cl.join(scoped, id)); err == nil {
				failures = 0
				cl.post(func() { cl.setSession(sess) })
				cl.keepDeclared(scoped, id, updated)
				cl.setJoined(false, "")
			}
			scoped.end()
			if ctx.Err() != nil {
				cl.leave(ctx, sess)
			} else if sess.Ending().Err() != nil {
				cl.wg.Go(func() { cl.leaveLostSession(ctx, id) })
			}
			lost = sess.Lost()
		}
		if err == nil || ctx.Err() != nil {
			continue
		}
		failures++
		cl.setJoined(false, err.Error())
		if !syncutil.IsClosed(cl.c.Holder().Closing()) && !lost {
			cl.log.Warn("cannot join the group; retrying", slog.Any("error", err))
		}
		_ = syncutil.Sleep(ctx, cl.joinDelay(failures))
	}
}

// roomInterval is how often a member whose workloads do not all fit into the group looks for room.
const roomInterval = 250 * time.Millisecond

// keepDeclared joins again after each Update, and when the group has room for more of its workloads,
// until ctx is done. While the cluster does not accept the new declaration, the instance stays a member
// under the previous one.
func (cl *coordinatorLoop) keepDeclared(ctx context.Context, session string, updated <-chan struct{}) {
	var retry <-chan time.Time
	for failures := 0; ; {
		var recheck <-chan time.Time
		if len(cl.leftOut()) > 0 && retry == nil {
			recheck = time.After(roomInterval)
		}
		select {
		case <-updated:
		case <-retry:
		case <-recheck:
			if slices.Equal(cl.declared.Load().excess(cl.c.View()), cl.leftOut()) {
				continue
			}
		case <-ctx.Done():
			return
		}
		updated, retry = cl.updated.Wait(), nil
		cl.post(cl.reconcileIgnored)
		if err := cl.refusal.Note(cl.join(ctx, session)); err == nil {
			failures = 0
		} else if ctx.Err() == nil {
			failures++
			cl.log.Warn("cannot update the group; retrying", slog.Any("error", err))
			retry = time.After(cl.joinDelay(failures))
		}
	}
}

func (cl *coordinatorLoop) joinDelay(failures int) time.Duration {
	return Backoff{Initial: cl.c.Holder().Timing.RenewInterval / 2, Max: 10 * time.Second}.Delay(failures, 0)
}

func (cl *coordinatorLoop) setJoined(joined bool, fault string) {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	cl.joined, cl.joinErr = joined, fault
}

// join declares the workloads that this instance can run.
func (cl *coordinatorLoop) join(ctx context.Context, session string) error {
	d := cl.declared.Load()
	excess := d.excess(cl.c.View())
	catalog, parts := d.without(excess)
	for tries := 1; ; tries++ {
		if err := cl.upload(ctx, catalog, parts); err != nil {
			return err
		}
		err := cl.submit(ctx, &fsm.JoinGroup{
			Group: cl.name, SessionId: session, CatalogHash: catalog, Runtimes: d.Runtimes, Capacity: d.Capacity,
			Embedded: true, Prepares: cl.cfg.Prepare != nil, Settings: d.settings(),
		})
		if err == nil {
			cl.mu.Lock()
			cl.excess = excess
			cl.mu.Unlock()
		}
		if err == nil && len(excess) == 0 {
			cl.accepted.Store(d)
		}
		// fsm soon discards an unreferenced catalog, so it may have to be uploaded again.
		if !errors.Is(err, fsm.ErrNotFound) || tries == 3 {
			return err
		}
	}
}

// upload stores a catalog unless the replica has it. It sends only the difference from the current
// declaration if it can.
func (cl *coordinatorLoop) upload(ctx context.Context, catalog string, parts []*fsm.PutCatalog) error {
	v := cl.c.View()
	if _, known := v.Catalog(catalog); known || len(parts) == 0 {
		return nil
	}
	if patch := patchFor(v, cl.name, cl.c.InstanceID(), parts); patch != nil {
		// The cluster refuses the difference if it has discarded the base. The parts need none.
		if res, err := cl.c.Submit(ctx, patch); err != nil || fsm.ResultErr(res) == nil {
			return err
		}
	}
	for _, part := range parts {
		if err := cl.submit(ctx, part); err != nil {
			return err
		}
	}
	return nil
}

// submit submits op, and returns a rejection as an error.
func (cl *coordinatorLoop) submit(ctx context.Context, op fsm.Op) error {
	res, err := cl.c.Submit(ctx, op)
	if err != nil {
		return err
	}
	return fsm.ResultErr(res)
}

// leave removes this instance from the group. It does so even if the replica shows no
// membership, because the response to the join may have been lost. A member that runs nothing
// would be granted its share repeatedly, so leave retries until it succeeds or the session
// ends. It stops retrying if the node is closing, which ends the session anyway.
func (cl *coordinatorLoop) leave(ctx context.Context, session *lease.Session) {
	scoped := within(context.WithoutCancel(ctx), session.Ending())
	defer scoped.end()
	for first := true; scoped.Err() == nil && (first || cl.isLive(scoped, session)); first = false {
		limit, cancel := context.WithTimeout(scoped, releaseTimeout)
		err := cl.submit(limit, &fsm.LeaveGroup{Group: cl.name, SessionId: session.ID()})
		cancel()
		switch fsm.CodeOf(err) {
		case 0, fsm.CodeNotFound, fsm.CodeSessionExpired:
			return
		}
		if scoped.Err() != nil || syncutil.IsClosed(cl.c.Holder().Closing()) {
			return
		}
		cl.log.Warn("leaving the group is not confirmed yet", slog.Any("error", err))
		_ = syncutil.Sleep(scoped, cl.c.Holder().Timing.RenewInterval/4)
	}
}

// leaveGroupTimeout limits the attempts to leave under a doubtful session. It is the longest TTL.
const leaveGroupTimeout = time.Minute

// isLive reports whether the session is valid, or becomes valid again as it does after a suspend.
func (cl *coordinatorLoop) isLive(ctx context.Context, session *lease.Session) bool {
	ctx, cancel := context.WithTimeout(ctx, leaveGroupTimeout)
	defer cancel()
	return session.Remaining() > 0 || session.Confirm(ctx) == nil
}

// leaveLostSession removes a lost session from the group. Such a session stays open until its
// runs return, and would immediately give up anything granted to it.
func (cl *coordinatorLoop) leaveLostSession(ctx context.Context, session string) {
	ctx, cancel := context.WithTimeout(ctx, leaveGroupTimeout)
	defer cancel()
	cl.submitWithRetry(ctx, &fsm.LeaveGroup{Group: cl.name, SessionId: session}) // on failure, the session's end removes the member
}

// submitWithRetry submits op until it is applied or rejected, or ctx is done. A rejection
// means that the state has changed, which the replica will show shortly.
func (cl *coordinatorLoop) submitWithRetry(ctx context.Context, op fsm.Op) {
	for {
		if _, err := cl.c.Submit(ctx, op); err == nil || syncutil.Sleep(ctx, cl.c.Holder().Timing.RenewInterval/4) != nil {
			return
		}
	}
}

// setSession switches the loop to the grants of sess, which may be nil.
func (cl *coordinatorLoop) setSession(sess *lease.Session) {
	cl.unwatch()
	cl.session, cl.wake, cl.unwatch = sess, nil, func() {}
	if sess == nil {
		return
	}
	cl.wake, cl.unwatch = cl.c.Watch(fsm.SessionTopic(sess.ID()))
	cl.setJoined(true, "")
	cl.log.Info("joined the group")
	if !cl.plannerStarted && !cl.stopped {
		cl.plannerStarted = true
		cl.startPlanner()
	}
	cl.reconcileAll()
}

// startPlanner competes for the planner lease until the Coordinator stops.
func (cl *coordinatorLoop) startPlanner() {
	cl.wg.Go(func() {
		if err := cl.planner.runner().Run(cl.runs); err != nil {
			cl.log.Error("planner stopped", slog.Any("error", err))
		}
	})
}

// reconcileIgnored is called after an Update. A workload may have returned before the cluster heard
// of its removal, and no event repeats a grant or a move that was ignored in between.
func (cl *coordinatorLoop) reconcileIgnored() {
	if cl.ignored {
		cl.ignored = false
		cl.reconcileAll()
	}
}

// reconcileAll reconciles every workload that the session owns or is the successor for. It is
// used for a new session or declaration, and when events were missed, as after a snapshot.
func (cl *coordinatorLoop) reconcileAll() {
	v := cl.c.View()
	cl.since = fsm.AfterRevision(v.Revision())
	for key := range cl.local {
		cl.reconcile(v, key)
	}
	for l := range v.SessionLeases(cl.session.ID()) {
		if l.Group == cl.name {
			cl.reconcile(v, cl.workloadOf(l.Key))
		}
	}
	for l := range v.Successions(cl.session.ID()) {
		if l.Group == cl.name {
			cl.reconcile(v, cl.workloadOf(l.Key))
		}
	}
}

func (cl *coordinatorLoop) workloadOf(key string) string { return key[len(cl.name)+1:] }

// processEvents reconciles the workloads named by new events.
func (cl *coordinatorLoop) processEvents() {
	v := cl.c.View()
	events, whole := v.Events(cl.since)
	if !whole {
		cl.reconcileAll()
		return
	}
	cl.since = fsm.AfterRevision(v.Revision())
	self, prefix := cl.c.InstanceID(), fsm.WorkloadKey(cl.name, "")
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
		}
	}
}
