package client

import (
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"net/url"
	"strconv"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

const (
	// A watch takes a connection, so only this many of a client's sessions have one.
	maxMemberWatches, maxLeaseWatches = 64, 4
	// shortLock is how long a lease must be held before its session opens a watch.
	shortLock = time.Second
	// watchWait keeps a watch below a proxy's read timeout of 10s. A proxy that cuts a watch may take
	// its node for dead, and then refuses keep-alives.
	watchWait = 8 * time.Second
	// watchTimeout ends a watch whose node hangs.
	watchTimeout = watchWait + 4*time.Second
	// watchInterval is the least time between two watches of a session. Changes within it share
	// one keep-alive.
	watchInterval = 20 * time.Millisecond
	// The first and the longest pause after a watch has been dropped, or has failed at every address.
	minWatchPause, maxWatchPause = time.Second, time.Minute
)

var errWatchUseless = errors.New("the response to a watch does not match the keep-alives")

// watchIfNeeded starts watchLoop for a member, and for another session once it holds more than short
// locks. It returns when to call it again. The caller holds c.mu.
func (s *Session) watchIfNeeded(now time.Duration) (next time.Duration) {
	next = math.MaxInt64
	switch {
	case !s.mayStartWatch():
	case s.granted != nil:
		s.startWatching(s.c.memberWatches)
	default:
		for _, l := range s.leases {
			if l.ended != nil {
				continue
			}
			if next = min(next, l.trackedAt+shortLock); next <= now {
				s.startWatching(s.c.leaseWatches)
				return math.MaxInt64
			}
		}
	}
	return next
}

func (s *Session) mayStartWatch() bool { return !s.watching && !s.c.cfg.DisableWatch }

// startWatching runs watchLoop as soon as one of the slots is free. The caller holds c.mu.
func (s *Session) startWatching(slots chan struct{}) {
	s.watching = true
	go func() {
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
			s.watchLoop()
		case <-s.ctx.Done():
		}
	}()
}

// watchLoop requests a keep-alive whenever a node reports that the cluster has changed the session's
// leases. Nothing depends on it: the regular keep-alives bring the same changes, only later.
func (s *Session) watchLoop() {
	var pause time.Duration
	nodes := s.c.nodes
	node := rand.N(len(nodes)) // other requests prefer the first address
	for failures, backoff := 0, minWatchPause; syncutil.Sleep(s.ctx, pause) == nil; {
		began := time.Now()
		err := s.watch(nodes[node])
		pause = watchInterval - time.Since(began)
		if err == nil {
			failures, backoff = 0, minWatchPause
			continue
		}
		node = (node + 1) % len(nodes)
		pause = apiclient.Jitter(apiclient.MinPause)
		if failures++; failures%len(nodes) == 0 || errors.Is(err, context.Canceled) || apiclient.RetryAfter(err) > 0 {
			backoff = max(backoff, apiclient.RetryAfter(err), 2*time.Duration(s.c.repeatAfter.Load()))
			pause = apiclient.Jitter(backoff)
			backoff = min(2*backoff, maxWatchPause)
		}
	}
}

// watch sends one watch to node. If that reports a change, it returns after the next keep-alive.
func (s *Session) watch(node *apiclient.Client) error {
	ctx, cancel := context.WithTimeout(s.ctx, watchTimeout)
	defer cancel()
	s.c.mu.Lock()
	after, late := s.revision, s.c.lateKeepAlives > 0
	s.c.watches[s] = cancel
	s.c.mu.Unlock()
	defer func() {
		s.c.mu.Lock()
		defer s.c.mu.Unlock()
		delete(s.c.watches, s)
	}()
	if late {
		return context.Canceled
	}
	began, wait := time.Now(), apiclient.Jitter(watchWait).Truncate(time.Millisecond)
	var resp watchResponse
	_, err := node.Do(ctx, apiclient.Request{
		Method: "GET", Path: s.path() + "/watch", Token: *s.c.token.Load(),
		Query: url.Values{"since": {strconv.FormatUint(after, 10)}, "timeout": {wait.String()}},
	}, &resp)
	switch {
	case err != nil:
		return err
	case resp.Changed > after:
		return s.catchUp(resp.Changed)
	case resp.Revision < after, time.Since(began) < wait/2: // the node is cut off, or something else responds
		return errWatchUseless
	}
	return nil
}

// catchUp sends keep-alives until the session knows its leases at the given revision. It may take
// more than one, because one may be in flight, and its node may be behind that of the watch.
func (s *Session) catchUp(revision uint64) error {
	for sent := 0; ; sent++ {
		s.c.mu.Lock()
		known, renewed := s.revision, s.renewed.Wait()
		if known < revision && sent < 3 && !s.renewing {
			s.renewSoon()
		}
		s.c.mu.Unlock()
		if known >= revision {
			return nil
		} else if sent == 3 {
			return errWatchUseless
		}
		select {
		case <-renewed:
		case <-s.ctx.Done():
			return s.ctx.Err()
		}
	}
}

// suspendWatchesAfter ends the client's watches after d, and starts none until resume is called. A
// keep-alive may be late because a proxy or a middleware limits the requests in progress.
func (c *Client) suspendWatchesAfter(d time.Duration) (resume func()) {
	count := func(n int) {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.lateKeepAlives += n; c.lateKeepAlives > 0 {
			for _, cancel := range c.watches {
				cancel()
			}
		}
	}
	timer := time.AfterFunc(d, func() { count(1) })
	return func() {
		if !timer.Stop() {
			count(-1)
		}
	}
}
