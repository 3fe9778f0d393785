package execcmd

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/client"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/describe"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/hook/clienthook"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/internal/shared/errdetail"
	"github.com/miwnode/miwnode/internal/wire"
	"github.com/miwnode/miwnode/node"
)

const (
	// waitForever is the time left of a wait that has no limit.
	waitForever = 365 * 24 * time.Hour
	// waitGrace is how far the requests of an exec may run past --wait.
	waitGrace = 1500 * time.Millisecond
	// openGrace is the part of waitGrace that is allowed for opening a session.
	openGrace = 400 * time.Millisecond
	// closeGrace is the extra time for closing the session after a failed wait.
	closeGrace = 300 * time.Millisecond
	// quietWait is how long exec waits before it reports what it is waiting for.
	quietWait = 500 * time.Millisecond
	// startGrace is how long after an outage the socket may deny access. A node that starts
	// has a private data directory until it has created its socket.
	startGrace = 5 * time.Second
)

// leaseWaiter is the state of an exec until it holds its lease. The wait continues through
// an unreachable node, a lost quorum and a lost session. An obstacle is reported only if
// it differs from the previous one.
type leaseWaiter struct {
	e      *execution
	leases *client.Client
	began  time.Time
	queued atomic.Bool // an acquire is in progress

	mu       sync.Mutex
	reported string    // the obstacle that was reported last
	reached  bool      // a quorum has responded at least once
	lastErr  error     // error of the last request, or nil
	holder   string    // description of the last known holder
	outageAt time.Time // when a request last failed with a transient error

	retryAfter atomic.Int64 // the pause that the last failure asked for
}

func (e *execution) newWaiter() (w *leaseWaiter, err error) {
	addr := e.client.Addr()
	if !cli.IsURL(addr) {
		addr = "unix://" + addr
	}
	w = &leaseWaiter{e: e, began: time.Now()}
	w.leases, err = client.New(client.Config{
		Addrs: []string{addr}, Token: e.client.Token(), TLSCA: e.a.TLSCA, Name: e.sessionName(),
		TTL: e.ttl, DrainTimeout: node.DefaultDrainTimeout, Timeout: e.a.Timeout, Retry: w.retry, DisableWatch: e.disableWatch,
	})
	return w, err
}

// sessionName returns the name under which listings show this session.
func (e *execution) sessionName() string {
	host, err := os.Hostname()
	if err != nil {
		host = "localhost"
	}
	return fmt.Sprintf("exec:%s:%s:%d", fsm.Clip(filepath.Base(e.argv[0]), 128), host, os.Getpid())
}

// retry lets the client repeat an acquire, which keeps its place in the queue. The waiter
// itself repeats the opening of a session, and a failed cleanup must not delay the exit.
func (w *leaseWaiter) retry(err error) bool {
	w.retryAfter.Store(int64(apiclient.RetryAfter(err)))
	if err = nodeError(err); !w.queued.Load() || !cli.IsTransient(err) {
		return false
	}
	w.recordResult(err)
	return !w.expired()
}

// acquire opens a session and waits for the lease. If the session is lost, acquire opens
// another without restarting the timeout. It asks for the lease only once awaitGuard has
// succeeded, and the time for that does not count toward --wait.
func (w *leaseWaiter) acquire(ctx context.Context, awaitGuard func() error) (*client.Session, *client.Lease, error) {
	e, began := w.e, time.Now()
	s, err := w.open(ctx)
	opened := time.Now()
	guardErr := awaitGuard()
	w.began = w.began.Add(time.Since(opened))
	if guardErr != nil {
		return s, nil, guardErr
	}
	if e.limited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadlineCause(ctx, w.began.Add(e.wait+waitGrace), cli.ErrWaitExpired)
		defer cancel()
	}
	var backoff apiclient.Backoff
	for {
		var lease *client.Lease
		if err == nil {
			lease, err = w.try(ctx, s)
		}
		switch {
		case err == nil:
			return s, lease, nil
		case errors.Is(context.Cause(ctx), cli.ErrInterrupted):
			return nil, nil, err
		case cli.IsSocketDenied(err) && w.mayBeStarting():
		case !cli.IsTransient(err) && !errors.Is(err, client.ErrLost) && !errors.Is(err, client.ErrHeld):
			return nil, nil, err
		case errors.Is(err, client.ErrHeld), w.expired(), ctx.Err() != nil:
			return nil, nil, w.timeoutError(ctx)
		}
		pause := max(backoff.Next(began), time.Duration(w.retryAfter.Swap(0)))
		_ = syncutil.Sleep(ctx, min(apiclient.Jitter(pause), w.remaining())) // open reports the end of ctx
		began = time.Now()
		s, err = w.open(ctx)
	}
}

// try waits for the lease in a session. If that fails, it closes the session.
func (w *leaseWaiter) try(ctx context.Context, s *client.Session) (*client.Lease, error) {
	lease, err := w.queue(ctx, s)
	if err == nil {
		err = w.checkNotDone(ctx) // the previous holder may have succeeded
	}
	switch {
	case errors.Is(err, client.ErrRevoked):
		err = cli.WithExitCode(cli.ExitLeaseLost, fmt.Errorf("lost the lease on %q before the command started: %w", w.e.key, errRevoked))
	case err == nil && syncutil.IsClosed(lease.Draining()) && lease.Valid():
		err = errHandOver
	}
	if err != nil {
		closeSession(s, lease, w.closeTimeout(), nil)
		return nil, err
	}
	return lease, nil
}

func (w *leaseWaiter) open(ctx context.Context) (*client.Session, error) {
	if w.e.limited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadlineCause(ctx, w.began.Add(openWithin(w.e.wait)), cli.ErrWaitExpired)
		defer cancel()
	}
	if err := w.checkNotDone(ctx); err != nil {
		return nil, err
	}
	s, err := w.leases.OpenSession(ctx)
	err = nodeError(err)
	w.recordResult(err)
	return s, err
}

// queue waits for the lease, and meanwhile reports its holder.
func (w *leaseWaiter) queue(ctx context.Context, s *client.Session) (*client.Lease, error) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { w.reportHolder(ctx, w.e.sessionName()) })

	kind := fsm.HolderRunner
	switch {
	case w.e.limited || w.e.minHold > 0: // the time between two such commands is not downtime
		kind = fsm.HolderJob
	case w.e.slots > 1:
		kind = fsm.HolderSlot
	case w.e.once:
		kind = fsm.HolderOnce
	}
	options := []client.AcquireOption{client.WithMinHold(w.e.minHold), clienthook.HolderPrefix(kind.Prefix()).(client.AcquireOption)}
	if w.e.slots > 1 {
		options = append(options, client.Limit(int(w.e.slots)))
	}
	if w.e.limited {
		options = append(options, client.WaitAtMost(w.remaining()))
	}
	w.queued.Store(true)
	defer w.queued.Store(false)
	lease, err := s.Acquire(ctx, w.e.key, options...)
	if err = nodeError(err); err == nil || cli.IsTransient(err) && !errors.Is(ctx.Err(), context.Canceled) {
		w.recordResult(err)
	}
	return lease, err
}

// nodeError converts a failed request of package client to the error that admin.Client returns
// for it, from which the exit code and the hint follow.
func nodeError(err error) error {
	if errors.Is(err, client.ErrHeld) || errors.Is(err, client.ErrLost) {
		return err
	}
	if e, ok := errors.AsType[*apiclient.UnreachableError](err); ok {
		return e
	}
	if e, ok := errors.AsType[*apiclient.Error](err); ok {
		return errdetail.FromResponse(e)
	}
	if errors.Is(err, client.ErrUnavailable) {
		return cli.WithExitCode(cli.ExitUnreachable, errors.New(err.Error()))
	}
	return err
}

// openWithin returns the time allowed for opening a session. It is at least waitGrace, so
// that --wait 0s acquires a free lease even on a slow cluster.
func openWithin(wait time.Duration) time.Duration { return max(wait+openGrace, waitGrace) }

// remaining returns the time left to wait for the lease.
func (w *leaseWaiter) remaining() time.Duration {
	if !w.e.limited {
		return waitForever
	}
	return max(0, w.e.wait-time.Since(w.began))
}

func (w *leaseWaiter) expired() bool { return w.remaining() == 0 }

// mayBeStarting reports whether an outage has just ended, with time left to wait.
func (w *leaseWaiter) mayBeStarting() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Since(w.outageAt) < startGrace && !w.expired()
}

// closeTimeout returns the time allowed for closing a session.
func (w *leaseWaiter) closeTimeout() time.Duration {
	if !w.e.limited {
		return time.Second
	}
	return closeGrace + max(0, time.Until(w.began.Add(w.e.wait+waitGrace)))
}

// recordResult records the result of a request, and reports the start of an outage.
func (w *leaseWaiter) recordResult(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err == nil {
		w.reached, w.lastErr = true, nil
		return
	}
	if cli.IsTransient(err) {
		w.outageAt = time.Now()
	}
	if w.lastErr != nil && errors.Is(err, context.DeadlineExceeded) {
		return // a timeout is less informative than the previous error
	}
	w.lastErr = err
	if cli.IsTransient(err) && !w.expired() && w.reported != "outage" {
		w.reported = "outage"
		w.report("%v; retrying", cli.ErrorText(err))
	}
}

func (w *leaseWaiter) report(format string, args ...any) {
	w.e.report("waiting for %q: %s", w.e.key, fmt.Sprintf(format, args...))
}

// reportHolder prints the holder of the lease if the wait lasts longer than quietWait.
func (w *leaseWaiter) reportHolder(ctx context.Context, own string) {
	if syncutil.Sleep(ctx, min(quietWait, w.remaining())) != nil {
		return
	}
	holder := w.describeHolder(ctx, own)
	w.mu.Lock()
	defer w.mu.Unlock()
	if holder == "" || w.expired() || ctx.Err() != nil || w.reported == holder {
		return
	}
	w.reported = holder
	w.report("%s", holder)
}

// describeHolder describes the holder of the lease, or why it cannot be granted. It
// returns "" if that is unknown.
func (w *leaseWaiter) describeHolder(ctx context.Context, own string) string {
	ctx, cancel := context.WithTimeout(ctx, min(w.e.a.Timeout, time.Second))
	defer cancel()
	var page wire.Leases
	req := admin.Request{Method: "GET", Path: "/v1/leases", Query: url.Values{"key": {w.e.key}}}
	if _, err := w.e.client.Do(ctx, req, &page); err != nil {
		return ""
	}
	if len(page.PausedSingletons) > 0 {
		return describe.Pause(page.PausedSingletons[0])
	}
	if len(page.Leases) == 0 {
		return w.describeGrantBar(ctx)
	}
	if own != "" && slices.ContainsFunc(page.Leases, func(l wire.Lease) bool { return l.Holder != nil && l.Holder.Name == own }) {
		return ""
	}
	text := describeLease(page.Leases[0])
	if page.Leases[0].Limit > 0 {
		text = describeSlots(page.Leases, max(1, int(w.e.slots)))
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.holder = text
	return text
}

func describeLease(l wire.Lease) string {
	switch {
	case l.Holder == nil && l.MinHold > 0:
		return fmt.Sprintf("it was granted %s ago (token %d) with a minimum hold of %v", cli.Age(l.AcquiredAt), l.Token, l.MinHold)
	case l.Holder == nil:
		return fmt.Sprintf("it is barred (token %d): the previous holder may still be running", l.Token)
	}
	return fmt.Sprintf("%s holds it (token %d, acquired %s ago through node %s)", describe.Holder(l.Holder), l.Token, cli.Age(l.AcquiredAt), l.Holder.NodeID)
}

// describeSlots explains why the slots that are in use keep out a caller with the given limit.
func describeSlots(slots []wire.Lease, limit int) string {
	allowed, why := limit, ""
	for _, l := range slots {
		if l.Limit < allowed {
			allowed, why = l.Limit, ", which a holder has set"
		}
	}
	if len(slots) < allowed {
		why = ", but an earlier waiter has set a lower limit"
	}
	return fmt.Sprintf("slots in use: %d, with a limit of %d%s; slot %q: %s", len(slots), allowed, why, slots[0].Key, describeLease(slots[0]))
}

// describeGrantBar explains why grants are barred. It returns "" if they are not.
func (w *leaseWaiter) describeGrantBar(ctx context.Context) string {
	var status struct {
		Reason string `json:"grant_bar_reason"`
	}
	if _, err := w.e.client.Do(ctx, admin.Request{Method: "GET", Path: "/v1/status"}, &status); err != nil {
		return ""
	}
	return status.Reason
}

// timeoutError returns the error for a wait that has timed out.
func (w *leaseWaiter) timeoutError(ctx context.Context) error {
	w.mu.Lock()
	reached, blocked := w.reached, w.lastErr
	w.mu.Unlock()
	switch {
	case !reached && blocked != nil:
		return cli.WithExitCode(cli.ExitUnreachable, fmt.Errorf("waited %v for %q: %w", w.e.wait, w.e.key, blocked))
	case blocked != nil:
		return cli.WithExitCode(cli.ExitWaitTimeout, fmt.Errorf("could not acquire %q within %v: %s", w.e.key, w.e.wait, cli.ErrorText(blocked)))
	}
	holder := w.describeHolder(ctx, "")
	if holder == "" {
		w.mu.Lock()
		holder = w.holder
		w.mu.Unlock()
	}
	if holder == "" {
		holder = "miwnode leases --key shows the holder"
	}
	return cli.WithExitCode(cli.ExitWaitTimeout, fmt.Errorf("%q was not free within %v: %s", w.e.key, w.e.wait, holder))
}
