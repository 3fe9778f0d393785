package client

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"time"

	"github.com/miwnode/miwnode/internal/base/cancelcause"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/platform/bootclock"
)

// Session holds leases for as long as the cluster receives its keep-alives, which it sends in
// the background. A lost session stays lost. Most programs use [Client.Acquire] instead, which
// opens sessions as needed.
type Session struct {
	c        *Client
	id       string
	ctx      context.Context
	cancel   context.CancelCauseFunc
	public   context.Context // like ctx, but its cause matches context.Canceled, which the errors of calls must not
	kick     chan struct{}   // requests a keep-alive now
	renewed  syncutil.Broadcast
	granted  func(l *Lease, workload string) // receives the grants of a group, under c.mu; may be nil
	interval time.Duration                   // between keep-alives
	timer    *time.Timer                     // wakes deadlineLoop
	ticker   bootclock.Ticker                // wakes it if a suspend has delayed timer

	// dedicated means that it serves one call of Client.Acquire, and ends with that call or its lease.
	dedicated bool

	// The rest is guarded by c.mu.
	validUntil time.Duration             // on c.now
	renewAt    time.Duration             // when the next keep-alive is due
	wakeAt     time.Duration             // when timer is due
	revision   uint64                    // of the newest keep-alive response, or of the opening
	failure    error                     // of the last keep-alive, or nil
	leases     map[uint64]*Lease         // by token, until a keep-alive shows that the grant has ended
	pending    map[string]pendingAcquire // by holder name
	lookups    map[uint64]*time.Timer    // by token: unknown grants that may belong to a pending acquire
	// renewedUntil is the end of validity of every lease whose renewing field is set.
	renewedUntil time.Duration
	// listed is the cluster's list of the session's leases at listRevision, by token.
	listed       map[uint64]keptLease
	listRevision uint64
	// unsettled has the tokens of leases and listed, except those of renewing leases. A keep-alive
	// visits only these and the ones that have changed.
	unsettled map[uint64]struct{}
	grants    int // acquired since the last keep-alive was sent

	renewing bool // a keep-alive is in flight
	watching bool // startWatching has been called
}

// pendingAcquire is an acquire that has no response yet.
type pendingAcquire struct {
	key     string
	slot    bool          // it asks for a slot of key
	overdue chan struct{} // makes it send its request again
}

// OpenSession opens a session. The caller must close it.
func (c *Client) OpenSession(ctx context.Context) (*Session, error) {
	return c.open(ctx, renewEvery(c.cfg.TTL), nil)
}

// open opens a session. With granted, the session is an instance, which can join groups.
func (c *Client) open(ctx context.Context, interval time.Duration, granted func(*Lease, string)) (*Session, error) {
	ctx, cancel := within(ctx, c.ctx)
	defer cancel()
	s := &Session{
		c: c, kick: make(chan struct{}, 1), granted: granted, interval: interval,
		leases: map[uint64]*Lease{}, pending: map[string]pendingAcquire{}, lookups: map[uint64]*time.Timer{},
		listed: map[uint64]keptLease{}, unsettled: map[uint64]struct{}{},
	}
	sent, err := s.establish(ctx)
	for errors.Is(err, ErrLost) && ctx.Err() == nil { // it expired during the retries
		sent, err = s.establish(ctx)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx.Err() != nil {
		return nil, ErrClosed
	}
	if err != nil {
		return nil, err
	}
	own, cancelOwn := context.WithCancelCause(context.Background())
	public, cancelPublic := context.WithCancelCause(context.Background())
	s.ctx, s.public, s.cancel = own, public, func(cause error) {
		cancelPublic(cancelcause.Canceled(cause))
		cancelOwn(cause)
	}
	c.sessions[s] = struct{}{}
	s.timer, s.ticker, s.renewAt = time.NewTimer(0), c.newTicker(suspendCheck(c.cfg.TTL)), sent+interval
	go s.deadlineLoop()
	go s.keepAliveLoop()
	return s, nil
}

// establish creates the session in the cluster. It returns the time from which its validity
// counts.
func (s *Session) establish(ctx context.Context) (sent time.Duration, err error) {
	c := s.c
	body := openRequest{TTL: wireDuration(c.cfg.TTL), Name: c.cfg.Name, Instance: s.granted != nil}
	var resp openResponse
	sent = c.now() // a retry may return the session that the first attempt opened
	// A duplicate holds nothing and expires, so only one that listings would show as an instance
	// is worth a key. Otherwise a loop of short-lived clients would use up the cluster's keys.
	req := request{method: "POST", path: "/v1/sessions", body: body, once: body.Instance, keyOptional: true}
	if _, err := c.do(ctx, req, &resp); err != nil {
		return 0, err
	}
	if resp.SessionID == "" {
		return 0, fmt.Errorf("the server at %s is not a miwnode: its response has no session", c.nodes[c.preferred.Load()].Addr)
	}
	s.id, s.revision = resp.SessionID, resp.Revision
	if err := checkTTL(c.cfg.TTL, time.Duration(resp.TrustedFor)); err != nil {
		ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeout)
		defer cancel()
		_, _ = c.do(ctx, request{method: "DELETE", path: s.path()}, nil) // otherwise it expires
		return 0, err
	}
	if c.now()-sent > renewEvery(c.cfg.TTL) { // too little validity may be left
		if sent, err = c.do(ctx, s.keepAliveRequest(nil), &resp); err != nil {
			return 0, err
		}
	}
	s.validUntil = sent + time.Duration(resp.TrustedFor)
	return sent, nil
}

// ID returns the session's ID, for other requests of the HTTP API. It is a secret: anyone who
// knows it can act for the session. The session releases any lease that it did not acquire
// itself.
func (s *Session) ID() string { return s.id }

// Context returns a context that is cancelled when the session ends. Its cause matches ErrLost
// or ErrClosed, and also context.Canceled.
func (s *Session) Context() context.Context { return s.public }

func (s *Session) path() string { return "/v1/sessions/" + url.PathEscape(s.id) }

// Close stops the keep-alives and ends the session in the cluster, within Config.Timeout. If
// that fails, the session expires after its TTL.
//
// Work may still run under a lease that has not been released. Close cancels the context of
// such a lease, leaves the session to expire, and returns an error.
func (s *Session) Close(ctx context.Context) error {
	s.c.mu.Lock()
	s.end(ErrClosed)
	unreleased := 0
	for _, l := range s.leases {
		if s.c.inUse[l.key] == l {
			unreleased++
		}
	}
	s.c.mu.Unlock()
	ctx, cancel, valid := s.cleanupContext(ctx)
	defer cancel()
	if !valid {
		return nil
	}
	if unreleased > 0 {
		return fmt.Errorf("close session: %d of its leases are not released, so it is left to expire", unreleased)
	}
	if _, err := s.c.do(ctx, request{method: "DELETE", path: s.path()}, nil); err != nil && !errors.Is(err, ErrLost) {
		return err
	}
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	s.validUntil = 0
	return nil
}

// closeLost ends a lost session in the cluster, once all work under it has been released. The
// session may still exist there, since a new leader gives every session a full TTL.
func (s *Session) closeLost() {
	var working []*Lease
	s.c.mu.Lock()
	for _, l := range s.c.inUse {
		if l.s == s {
			working = append(working, l)
		}
	}
	s.c.mu.Unlock()
	for _, l := range working {
		select {
		case <-l.released:
		case <-s.c.ctx.Done():
			return
		}
	}
	s.deleteFromCluster()
}

// closeInBackground ends a session under which no work runs, and returns a channel that is closed
// once that is done. Until then, the session stays among those that Client.Close closes.
func (s *Session) closeInBackground() <-chan struct{} {
	s.c.mu.Lock()
	s.cancel(ErrClosed)
	s.c.mu.Unlock()
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.deleteFromCluster()
		s.c.mu.Lock()
		defer s.c.mu.Unlock()
		s.end(ErrClosed)
	}()
	return done
}

// deleteFromCluster ends the session in the cluster. It retries until the client is closed.
func (s *Session) deleteFromCluster() {
	_, _ = s.c.do(s.c.ctx, request{method: "DELETE", path: s.path(), retry: always}, nil) // otherwise it expires
}

// cleanupContext limits a release or a close. A session that is no longer valid needs neither,
// because it expires or closeLost ends it.
func (s *Session) cleanupContext(ctx context.Context) (_ context.Context, _ context.CancelFunc, valid bool) {
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	left := s.validUntil - s.c.now()
	ctx, cancel := context.WithTimeout(ctx, min(left, s.c.cfg.Timeout))
	return ctx, cancel, left > 0
}

// end stops the session and its leases. The caller holds c.mu.
func (s *Session) end(cause error) {
	s.cancel(cause)
	for _, l := range s.leases {
		l.end(cause)
	}
	delete(s.c.sessions, s)
}

// expired ends a session that the cluster no longer has. The caller holds c.mu.
func (s *Session) expired(cause error) {
	s.validUntil = 0
	s.end(cause)
}
