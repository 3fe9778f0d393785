package api

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

const (
	// A watch reads all leases of its session. It pauses after that, so that it adds little to the
	// cost of the session's own acquires and releases.
	scanPause, scanPausePerLease = 10 * time.Millisecond, 5 * time.Microsecond
	// maxWatchTime keeps a watch below a proxy's read timeout of 10 s. A proxy that cuts a watch may take
	// its node for dead, and then refuses keep-alives.
	maxWatchTime = 9 * time.Second
	// A watch that waits for more than longWatch ends at a multiple of watchTick on the wall clock.
	longWatch, watchTick = 5 * time.Second, 100 * time.Millisecond
	// watchRetryAfter is the header Retry-After of a watch that has no room.
	watchRetryAfter = "5"
)

var (
	errNoRoomForWatch = fsm.Errorf(fsm.CodeOverloaded, "the node has no room for this watch: use another node, rely on keep-alives, or raise --api-max-connections and ulimit -n")
	errNoCPUForWatch  = fsm.Errorf(fsm.CodeOverloaded, "the node serves no new watch while requests are queueing: rely on keep-alives, or give the nodes more CPU")
	errWatchClosing   = fsm.Errorf(fsm.CodeClosing, "the node is shutting down: use another node")
)

// watchResponse is the body of GET /v1/sessions/{id}/watch.
type watchResponse struct {
	Revision        uint64 `json:"revision"`
	ChangedRevision uint64 `json:"changed_revision,omitempty"`
}

// watch responds when a keep-alive would tell a session something new, or at the timeout. It reads
// only the local replica, and confirms nothing.
func (c *call) watch() (any, int, error) {
	since, err := c.uint("since")
	if err != nil {
		return nil, 0, err
	}
	c.releaseBody()
	c.setDeadline(watchEnd(time.Now(), c.deadline))
	resp, err := c.watchWithinLimits(since)
	if errors.Is(err, fsm.ErrOverloaded) {
		c.h.load.watchesDropped.Add(1)
		c.w.Header().Set("Retry-After", watchRetryAfter)
		if !c.h.conns.isReserved(c.r) {
			c.w.Header().Set("Connection", "close")
		}
	}
	return resp, http.StatusOK, err
}

// watchEnd returns when a watch ends if nothing changes. Long watches end in groups, at the times when
// Go clients send their keep-alives, because waking up for each one costs a node more than serving it.
func watchEnd(now, deadline time.Time) time.Time {
	wait := min(deadline.Sub(now), maxWatchTime)
	end := now.Add(wait)
	if wait <= longWatch {
		return end
	}
	return end.Add(end.Truncate(watchTick).Sub(end)) // keeps the monotonic clock reading
}

func (c *call) watchWithinLimits(since uint64) (watchResponse, error) {
	if err := c.h.watches.acquire(); err != nil {
		return watchResponse{}, err
	}
	defer c.h.watches.release()
	ctx, cancel := context.WithCancelCause(c.context())
	defer cancel(nil)
	if c.h.load.overloaded() {
		return watchResponse{}, errNoCPUForWatch
	}
	if !c.h.conns.markWatch(c.r, func() { cancel(errNoRoomForWatch) }) {
		return watchResponse{}, errNoRoomForWatch
	}
	c.h.load.watches.Add(1)
	defer c.h.load.watches.Add(-1)
	return c.awaitChange(ctx, c.r.PathValue("id"), since)
}

func (c *call) awaitChange(ctx context.Context, id string, since uint64) (watchResponse, error) {
	wake, stop := c.node.Watch(fsm.SessionTopic(id))
	defer stop()
	shutdown := c.h.shutdowns.of(c.r)
	for {
		resp, scanned := changeSince(c.node.View(), id, since)
		if resp.ChangedRevision != 0 || errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return resp, nil
		} else if ctx.Err() != nil {
			return resp, context.Cause(ctx)
		}
		if scanned >= 0 {
			_ = syncutil.Sleep(ctx, scanPause+time.Duration(scanned)*scanPausePerLease) // ctx is checked below
		}
		select {
		case <-wake:
		case <-ctx.Done():
		case <-shutdown:
			return resp, errWatchClosing
		case <-c.node.Closing():
			return resp, errWatchClosing
		}
	}
}

// changeSince looks for a change after a revision that the session has not asked for: a grant by a
// group, a move, a revocation or its own end. scanned is the number of leases that it had to read,
// or -1 if the session has not changed at all.
func changeSince(view *fsm.View, id string, since uint64) (resp watchResponse, scanned int) {
	resp.Revision = view.Revision()
	s, live := view.Session(id)
	if !live && resp.Revision > since { // a replica that is further behind may not have the session yet
		resp.ChangedRevision = resp.Revision
	}
	if !live || s.ChangedRevision <= since {
		return resp, -1
	}
	for l := range s.Leases("") {
		if l.ChangedRevision > since && (l.Group != "" || l.State != fsm.Held) {
			resp.ChangedRevision = max(resp.ChangedRevision, l.ChangedRevision)
		}
	}
	return resp, s.LeaseCount()
}

// shutdownSignals tells watches that their http.Server shuts down. Its Shutdown waits for every
// request, and may be that of a program which serves [Handler].
type shutdownSignals struct{ byServer sync.Map }

// of returns a channel that is closed when the server of r shuts down.
func (s *shutdownSignals) of(r *http.Request) <-chan struct{} {
	server, ok := r.Context().Value(http.ServerContextKey).(*http.Server)
	if !ok {
		return nil
	}
	stored, known := s.byServer.LoadOrStore(server, make(chan struct{}))
	signal := stored.(chan struct{})
	if !known {
		server.RegisterOnShutdown(sync.OnceFunc(func() { close(signal) }))
	}
	return signal
}
