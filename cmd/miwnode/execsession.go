package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/guard"
)

// waitForever is the wait of an acquire that has no limit.
const waitForever = 365 * 24 * time.Hour

var (
	errSessionLost = errors.New("the session was lost")
	errRevoked     = errors.New("it was revoked")
	errHandOver    = errors.New("another instance requested it")
)

// execSession is the session of one exec. Its validity is counted from the time at which
// the last confirmed keep-alive was sent, on a clock that keeps running while the host is
// suspended. Only keepAlive may be called concurrently.
type execSession struct {
	a          *app
	client     *api.Client
	id         string
	ttl        time.Duration
	validUntil time.Duration // the guard.BootTime at which the session stops being valid
}

// heldLease identifies the lease that keep-alive responses must list.
type heldLease struct {
	key   string
	token uint64
}

// renewEvery returns the interval between keep-alives.
func renewEvery(ttl time.Duration) time.Duration { return min(2*time.Second, ttl/5) }

// stopBudget returns the time between SIGTERM and SIGKILL when the session is about to
// expire.
func stopBudget(ttl time.Duration) time.Duration { return min(time.Second, ttl/8) }

// sessionName returns the name under which listings show this session.
func (e *execution) sessionName() string {
	host, err := os.Hostname()
	if err != nil {
		host = "localhost"
	}
	return fmt.Sprintf("exec:%s:%s:%d", fsm.Clip(filepath.Base(e.argv[0]), 128), host, os.Getpid())
}

// open opens a session within --timeout. Its validity is counted from when the request was
// sent.
func (e *execution) open(ctx context.Context) (*execSession, error) {
	req := api.Request{
		Method: "POST", Path: "/v1/sessions",
		Body: api.OpenSessionRequest{TTL: api.Duration(e.ttl), Name: e.sessionName()},
	}
	sent := guard.BootTime()
	var s api.Session
	if _, err := e.a.call(ctx, e.client, req, &s); err != nil {
		return nil, err
	}
	return &execSession{a: e.a, client: e.client, id: s.SessionID, ttl: time.Duration(s.TTL), validUntil: sent + time.Duration(s.TrustedFor)}, nil
}

// retry calls try until it succeeds, fails with an error that is not retryable, or ctx is
// done. It returns the last error.
func retry(ctx context.Context, retryable func(error) bool, try func() error) error {
	var failed error
	for {
		err := try()
		if err == nil {
			return nil
		}
		// An error caused by ctx is less informative than the previous one.
		if failed == nil || ctx.Err() == nil {
			failed = err
		}
		if ctx.Err() != nil || !retryable(err) {
			return failed
		}
		pause := time.NewTimer(200 * time.Millisecond)
		select {
		case <-pause.C:
		case <-ctx.Done():
			pause.Stop()
			return failed
		}
	}
}

// acquire waits for the lease while keeping the session alive. It returns errSessionLost
// if the session expires, and errNotFree if the wait times out.
func (s *execSession) acquire(ctx context.Context, w *leaseWaiter) (uint64, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { s.keepAliveLoop(ctx, cancel) })
	wg.Go(func() { w.reportHolder(ctx, w.e.sessionName()) })
	defer func() {
		cancel(nil)
		wg.Wait()
	}()

	req := api.AcquireRequest{Key: w.e.key, SessionID: s.id, Holder: newHolder()}
	var got api.Acquired
	retryable := func(err error) bool { return isTransient(err) && !w.expired() }
	err := retry(ctx, retryable, func() error {
		// A retry with the same holder keeps its place in the queue.
		left := w.remaining()
		req.Wait = api.Duration(left)
		query := url.Values{"timeout": {(left + min(s.a.timeout, waitGrace)).String()}}
		ctx, cancel := context.WithTimeout(ctx, left+s.a.timeout+time.Second)
		defer cancel()
		_, err := s.client.Do(ctx, api.Request{Method: "POST", Path: "/v1/leases/acquire", Query: query, Body: req}, &got)
		if err == nil || isTransient(err) && !errors.Is(ctx.Err(), context.Canceled) {
			w.recordResult(err)
		}
		return err
	})
	switch {
	case err == nil:
		return got.Token, nil
	case errors.Is(context.Cause(ctx), errSessionLost), errors.Is(err, fsm.ErrSessionExpired):
		return 0, errSessionLost
	case errors.Is(err, fsm.ErrLeaseHeld), errors.Is(err, fsm.ErrWaitTimeout):
		return 0, errNotFree
	}
	return 0, err
}

// keepAliveLoop sends keep-alives until ctx is done. It calls cancel if the session is
// lost.
func (s *execSession) keepAliveLoop(ctx context.Context, cancel context.CancelCauseFunc) {
	ticker := time.NewTicker(renewEvery(s.ttl))
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		if err := s.apply(s.keepAlive(ctx), heldLease{}); err != nil {
			cancel(err)
			return
		}
	}
}

// keepAliveResult is the outcome of one keep-alive.
type keepAliveResult struct {
	sent time.Duration
	resp api.KeptAlive
	err  error
}

func (s *execSession) keepAlive(ctx context.Context) keepAliveResult {
	ctx, cancel := context.WithTimeout(ctx, s.ttl)
	defer cancel()
	ka := keepAliveResult{sent: guard.BootTime()}
	path := "/v1/sessions/" + api.PathEscape(s.id) + "/keepalive"
	_, ka.err = s.client.Do(ctx, api.Request{Method: "POST", Path: path, Query: url.Values{"timeout": {s.ttl.String()}}}, &ka.resp)
	return ka
}

// apply extends the session's validity with the result of a keep-alive. It returns an
// error if the session is lost, or if lease is set and was revoked or is being handed
// over.
func (s *execSession) apply(ka keepAliveResult, lease heldLease) error {
	if errors.Is(ka.err, fsm.ErrSessionExpired) || guard.BootTime() >= s.validUntil {
		return errSessionLost
	}
	if ka.err != nil {
		return nil // a later keep-alive may succeed in time
	}
	state := ""
	for _, l := range ka.resp.Leases {
		if l.Key == lease.key && l.Token == lease.token {
			state = l.State
		}
	}
	switch {
	case lease.key == "", state == "held":
	case state == "transferring":
		s.validUntil = max(s.validUntil, ka.sent+time.Duration(ka.resp.TrustedFor))
		return errHandOver
	default:
		return errRevoked
	}
	s.validUntil = max(s.validUntil, ka.sent+time.Duration(ka.resp.TrustedFor))
	return nil
}

// confirm waits for a keep-alive response that lists the lease.
func (s *execSession) confirm(ctx context.Context, lease heldLease) error {
	left := s.validUntil - guard.BootTime()
	ctx, cancel := context.WithTimeout(ctx, left)
	defer cancel()
	return retry(ctx, isTransient, func() error {
		ka := s.keepAlive(ctx)
		if err := s.apply(ka, lease); err != nil {
			return err
		}
		return ka.err
	})
}

// feed returns the deadlines and the session to pass to the guard.
func (s *execSession) feed() guard.Feed {
	return guard.Feed{
		StopAt: s.validUntil - stopBudget(s.ttl), KillAt: s.validUntil,
		Session: &guard.Session{ID: s.id, TTL: s.ttl, HTTP: &guard.HTTP{Addr: absoluteAddr(s.client.Addr()), Token: s.client.Token(), CAFile: s.a.tlsCA}},
	}
}

// close releases the lease, unless its token is 0, and closes the session, both within
// limit. Nothing may still run under the lease. If a request fails, the session expires
// after its TTL. A lost session needs no cleanup.
func (s *execSession) close(lease heldLease, limit time.Duration) {
	if guard.BootTime() >= s.validUntil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	if lease.token != 0 {
		req := api.ReleaseRequest{Key: lease.key, Token: lease.token, SessionID: s.id}
		_, _ = s.a.call(ctx, s.client, api.Request{Method: "POST", Path: "/v1/leases/release", Body: req}, nil) // closing the session releases it too
	}
	_, _ = s.a.call(ctx, s.client, api.Request{Method: "DELETE", Path: "/v1/sessions/" + api.PathEscape(s.id)}, nil)
}

func isURL(addr string) bool { return strings.Contains(addr, "://") }
