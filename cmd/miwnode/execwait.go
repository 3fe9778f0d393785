package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"sync"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/cmdutil"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/asynclog"
)

const (
	// waitGrace is what the calls of an exec may take beyond --wait.
	waitGrace = 1500 * time.Millisecond
	// openGrace is how much of that a cluster gets that has not even opened a session.
	openGrace = 400 * time.Millisecond
	// closeGrace is what giving a session back may take after a wait in vain.
	closeGrace = 300 * time.Millisecond
	// quietWait is how long an exec waits before it says what for.
	quietWait = 500 * time.Millisecond
)

// leaseWaiter is the time of an exec until it has its lease. It goes through
// outages: nobody answers, no quorum, a session that is lost. Each kind of
// obstacle is told once, and again when another was between.
type leaseWaiter struct {
	e     *execution
	began time.Time

	mu       sync.Mutex
	reported string // the obstacle that was told last
	reached  bool   // a quorum has answered
	lastErr  error  // why the last call failed, nil if it did not
	holder   string // who holds the lease, as far as was seen
}

// acquire opens a session and waits for the lease. A session that is lost while
// it waits is replaced; the time to wait goes on.
func (e *execution) acquire(ctx context.Context) (*execSession, uint64, error) {
	w := &leaseWaiter{e: e, began: time.Now()}
	if e.limited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadlineCause(ctx, w.began.Add(e.wait+waitGrace), errWaitExpired)
		defer cancel()
	}
	for {
		s, token, err := w.try(ctx)
		switch {
		case err == nil:
			return s, token, nil
		case errors.Is(context.Cause(ctx), cmdutil.ErrInterrupted):
			return nil, 0, e.interrupted(ctx, err)
		case !isTransient(err) && !errors.Is(err, errSessionLost) && !errors.Is(err, errNotFree):
			return nil, 0, err
		case errors.Is(err, errNotFree), w.expired(), ctx.Err() != nil:
			return nil, 0, w.timeoutError(ctx)
		}
		w.pause(ctx)
	}
}

// errNotFree says that the lease was held by another for as long as it was waited for.
var errNotFree = errors.New("the lease was not free in time")

// try goes through one session.
func (w *leaseWaiter) try(ctx context.Context) (*execSession, uint64, error) {
	s, err := w.open(ctx)
	w.recordResult(err)
	if err != nil {
		return nil, 0, err
	}
	token, err := s.acquire(ctx, w)
	lease := heldLease{key: w.e.key, token: token}
	if err == nil {
		err = s.confirm(ctx, lease)
		if errors.Is(err, errRevoked) {
			err = cmdutil.WithExitCode(cmdutil.ExitLeaseLost, fmt.Errorf("lost the lease on %q before the command started: %w", w.e.key, err))
		}
	}
	if err != nil {
		s.close(lease, w.closeTimeout())
		return nil, 0, err
	}
	return s, token, nil
}

func (w *leaseWaiter) open(ctx context.Context) (*execSession, error) {
	if w.e.limited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadlineCause(ctx, w.began.Add(openWithin(w.e.wait)), errWaitExpired)
		defer cancel()
	}
	return w.e.open(ctx)
}

// openWithin is by when a wait must have a session. However short it is, a slow
// cluster has waitGrace for that: --wait 0s must get a lease that is free.
func openWithin(wait time.Duration) time.Duration { return max(wait+openGrace, waitGrace) }

// remaining is how long the lease may still be waited for.
func (w *leaseWaiter) remaining() time.Duration {
	if !w.e.limited {
		return waitForever
	}
	return max(0, w.e.wait-time.Since(w.began))
}

func (w *leaseWaiter) expired() bool { return w.remaining() == 0 }

// closeTimeout is how long a session may take to be given back.
func (w *leaseWaiter) closeTimeout() time.Duration {
	if !w.e.limited {
		return time.Second
	}
	return closeGrace + max(0, time.Until(w.began.Add(w.e.wait+waitGrace)))
}

func (w *leaseWaiter) pause(ctx context.Context) {
	t := time.NewTimer(min(250*time.Millisecond, w.remaining()))
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	}
}

// recordResult takes the outcome of a call to the cluster.
func (w *leaseWaiter) recordResult(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err == nil {
		w.reached, w.lastErr = true, nil
		return
	}
	if w.lastErr != nil && errors.Is(err, context.DeadlineExceeded) {
		return // what a deadline cut short says less than the failure before
	}
	w.lastErr = err
	if isTransient(err) && !w.expired() && w.reported != "outage" {
		w.reported = "outage"
		w.report("%v; retrying", errorText(err))
	}
}

func (w *leaseWaiter) report(format string, args ...any) {
	why := fmt.Sprintf(format, args...)
	asynclog.Within(cmdutil.StderrTimeout, func() { fmt.Fprintf(w.e.a.stderr, "miwnode exec: waiting for %q: %s\n", w.e.key, why) })
}

// reportHolder says who holds the lease when the wait is not over soon.
func (w *leaseWaiter) reportHolder(ctx context.Context, own string) {
	t := time.NewTimer(min(quietWait, w.remaining()))
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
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

// describeHolder tells who holds the lease or why nobody may, "" if that is not known.
func (w *leaseWaiter) describeHolder(ctx context.Context, own string) string {
	ctx, cancel := context.WithTimeout(ctx, min(w.e.a.timeout, time.Second))
	defer cancel()
	var page api.Leases
	req := api.Request{Method: "GET", Path: "/v1/leases", Query: url.Values{"key": {w.e.key}}}
	if _, err := w.e.client.Do(ctx, req, &page); err != nil {
		return ""
	}
	if len(page.Leases) == 0 {
		return w.describeGrantBar(ctx)
	}
	text := ""
	switch l := page.Leases[0]; {
	case l.Holder == nil:
		text = fmt.Sprintf("it is barred (token %d): the previous holder may still be running", l.Token)
	case l.Holder.Name == own:
		return ""
	default:
		text = fmt.Sprintf("%s holds it (token %d, acquired %s ago through node %s)", holderName(l.Holder), l.Token, age(l.AcquiredAt), l.Holder.NodeID)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.holder = text
	return text
}

// describeGrantBar explains that grants are barred after a recovery. It returns "" if
// they are not.
func (w *leaseWaiter) describeGrantBar(ctx context.Context) string {
	var status struct {
		GrantBar api.Duration `json:"grant_bar"`
	}
	if _, err := w.e.client.Do(ctx, api.Request{Method: "GET", Path: "/v1/status"}, &status); err != nil || status.GrantBar == 0 {
		return ""
	}
	return fmt.Sprintf("the cluster was recovered and grants no lease until a leader has served for %v, because former holders may still be running", time.Duration(status.GrantBar))
}

// timeoutError is the error of a wait that is over.
func (w *leaseWaiter) timeoutError(ctx context.Context) error {
	w.mu.Lock()
	reached, blocked := w.reached, w.lastErr
	w.mu.Unlock()
	switch {
	case !reached && blocked != nil:
		return cmdutil.WithExitCode(cmdutil.ExitUnreachable, fmt.Errorf("waited %v for %q: %w", w.e.wait, w.e.key, blocked))
	case blocked != nil:
		return cmdutil.WithExitCode(cmdutil.ExitWaitTimeout, fmt.Errorf("could not acquire %q within %v: %s", w.e.key, w.e.wait, errorText(blocked)))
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
	return cmdutil.WithExitCode(cmdutil.ExitWaitTimeout, fmt.Errorf("%q was not free within %v: %s", w.e.key, w.e.wait, holder))
}

// isTransient tells whether a failure may pass without a hand: no node, no quorum, a
// node that has too much to do.
func isTransient(err error) bool {
	if _, is := errors.AsType[*tls.CertificateVerificationError](err); is || errors.Is(err, http.ErrSchemeMismatch) {
		return false
	}
	return exitCodeOf(err) == cmdutil.ExitUnreachable || fsm.CodeOf(err) == fsm.CodeOverloaded
}
