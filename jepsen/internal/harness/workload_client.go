package harness

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// Load configures the behavior of a Client.
type Load struct {
	// Keys are the keys that the clients compete for.
	Keys []string
	TTL  time.Duration
	// Renew is the keep-alive interval.
	Renew time.Duration
	// Hold is the longest time a client holds a key.
	Hold time.Duration
	// CallTimeout is the longest timeout of a call.
	CallTimeout time.Duration
}

// Client simulates a program that uses the API with its own session. It acquires, releases and
// reads keys, resends releases much later (all uncertain ones and some successful ones), and
// sometimes disappears without closing its session. As the protocol requires, it counts its
// session's validity on its own clock from when it sent the last confirmed keep-alive.
type Client struct {
	Name string
	Load Load
	R    *Recorder
	Rng  *rand.Rand // owned by the client
	// Rate is the rate of the client's clock.
	Rate float64
	// Endpoint returns the API of one of the Nodes, or nil while that node is down.
	Nodes    []string
	Endpoint func(node string) Endpoint

	stream   *Stream
	sessions int // number opened so far
	late     []releaseArgs
	// unsettled holds the releases with an unknown outcome. The client does not acquire their
	// keys: it could get the same grant back, and then lose it when the release is applied.
	unsettled map[string]releaseArgs
}

type releaseArgs struct {
	key     string
	token   uint64
	session string
}

// session is one session of a client.
type session struct {
	id    string
	mu    sync.Mutex
	until time.Duration            // end of validity, on the observer's clock
	held  map[uint64]time.Duration // end of validity of each confirmed lease, by token
	gone  chan struct{}            // closed when the cluster reports that the session has expired
	stop  func()                   // stops the keep-alives and waits for them
}

// confirmed returns until when the lease with that token is valid, counted from the last
// keep-alive whose response listed it as held.
func (s *session) confirmed(token uint64) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.held[token]
}

func (s *session) trusted() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.until
}

func (s *session) lost() bool {
	return syncutil.IsClosed(s.gone)
}

// Run issues operations until ctx is done.
func (c *Client) Run(ctx context.Context) {
	var s *session
	defer func() {
		if s != nil {
			s.stop()
		}
	}()
	for ctx.Err() == nil {
		if s == nil || s.lost() || s.trusted() <= c.R.Now() {
			if s != nil {
				s.stop()
			}
			if s = c.open(ctx); s == nil {
				sleep(ctx, draw(c.Rng, 100*time.Millisecond, time.Second))
			}
			continue
		}
		switch d := c.Rng.IntN(100); {
		case d < 55:
			c.holdLease(ctx, s, c.Load.Keys[c.Rng.IntN(len(c.Load.Keys))])
		case d < 85:
			c.read(ctx, c.Load.Keys[c.Rng.IntN(len(c.Load.Keys))])
		case d < 95:
			if len(c.late) > 0 {
				i := c.Rng.IntN(len(c.late))
				c.release(ctx, c.late[i])
				c.late = append(c.late[:i], c.late[i+1:]...)
			}
		case d < 97:
			c.close(ctx, s)
			s.stop()
			s = nil
		case d < 98:
			// Disappear, and let the session expire.
			s.stop()
			s = nil
		}
		sleep(ctx, draw(c.Rng, 10*time.Millisecond, 400*time.Millisecond))
	}
}

// via picks a random node that is up. e is nil if there is none.
func (c *Client) via() (node string, e Endpoint) {
	for _, i := range c.Rng.Perm(len(c.Nodes)) {
		if e = c.Endpoint(c.Nodes[i]); e != nil {
			return c.Nodes[i], e
		}
	}
	return "", nil
}

func (c *Client) deadline(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, draw(c.Rng, c.Load.CallTimeout/4, c.Load.CallTimeout))
}

// local converts a duration on the client's clock to the observer's clock.
func (c *Client) local(d time.Duration) time.Duration { return time.Duration(float64(d) / c.Rate) }

func (c *Client) open(ctx context.Context) *session {
	node, e := c.via()
	if e == nil {
		return nil
	}
	c.sessions++
	who := fmt.Sprintf("%s.%d", c.Name, c.sessions)
	if c.stream == nil {
		c.stream = c.R.Stream(who)
	}
	c.stream.who = who
	dctx, cancel := c.deadline(ctx)
	defer cancel()
	sent := c.R.Now()
	p := c.stream.Call(Op{Node: node, Kind: KindOpen})
	id, trusted, err := e.Open(dctx, who, c.Load.TTL, false)
	recordOutcome(p, err, 0, 0)
	if err != nil {
		return nil
	}
	s := &session{id: id, until: sent + c.local(trusted), held: map[uint64]time.Duration{}, gone: make(chan struct{})}
	kctx, stop := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		c.keepAlive(kctx, s)
	}()
	s.stop = func() { stop(); <-done }
	return s
}

// keepAlive renews s until ctx is done or the session expires. It must not use c.Rng, which
// belongs to another goroutine.
func (c *Client) keepAlive(ctx context.Context, s *session) {
	for i := 0; ; i++ {
		if !sleep(ctx, c.local(c.Load.Renew)) {
			return
		}
		e := c.Endpoint(c.Nodes[i%len(c.Nodes)])
		if e == nil {
			continue
		}
		sent := c.R.Now()
		kctx, cancel := context.WithTimeout(ctx, c.Load.Renew)
		trusted, leases, err := e.KeepAlive(kctx, s.id)
		cancel()
		switch {
		case errors.Is(err, fsm.ErrSessionExpired):
			close(s.gone)
			return
		case err == nil:
			s.mu.Lock()
			until := sent + c.local(trusted)
			s.until = max(s.until, until)
			for _, l := range leases {
				if l.Held {
					s.held[l.Token] = max(s.held[l.Token], until)
				}
			}
			s.mu.Unlock()
		}
	}
}

// holdLease tries to acquire key, works under it for a while, and releases it.
func (c *Client) holdLease(ctx context.Context, s *session, key string) {
	if r, ok := c.unsettled[key]; ok && r.session == s.id {
		c.release(ctx, r)
		return
	}
	node, e := c.via()
	if e == nil {
		return
	}
	dctx, cancel := c.deadline(ctx)
	defer cancel()
	p := c.stream.Call(Op{Node: node, Kind: KindAcquire, Key: key})
	token, heldBy, err := e.Acquire(dctx, key, s.id, c.stream.who)
	recordOutcome(p, err, token, heldBy)
	if err != nil {
		return
	}
	// A grant does not extend validity. The session's remaining time applies until a
	// keep-alive response lists the lease.
	first := s.trusted()
	if s.lost() || first <= c.R.Now() {
		return
	}
	trusted := func() time.Duration { return max(first, s.confirmed(token)) }
	run := c.R.Start(Run{Proc: c.stream.who, Key: key, Token: token, Own: true}, nil)
	until := c.R.Now() + draw(c.Rng, 0, c.Load.Hold)
	repeated := c.repeatLate(ctx, key, token, s.id)
	defer repeated()
	for now := c.R.Now(); now < until && now < trusted() && !s.lost() && ctx.Err() == nil; now = c.R.Now() {
		hctx, cancel := context.WithTimeout(ctx, min(until, trusted())-now)
		select {
		case <-s.gone:
		case <-hctx.Done():
		}
		cancel()
	}
	run.Stop()
	c.release(ctx, releaseArgs{key, token, s.id})
}

// repeatLate resends an old release of key while the client holds a newer grant, like a retry
// that was delayed in the network. The returned function waits for the response.
func (c *Client) repeatLate(ctx context.Context, key string, token uint64, session string) (wait func()) {
	// Skip the current token, which the client can get back after a release that was not
	// applied.
	i := slices.IndexFunc(c.late, func(r releaseArgs) bool { return r.key == key && r.session == session && r.token != token })
	if i < 0 || c.Rng.IntN(3) > 0 {
		return func() {}
	}
	r := c.late[i]
	c.late = slices.Delete(c.late, i, i+1)
	node, e := c.via()
	if e == nil {
		return func() {}
	}
	dctx, cancel := c.deadline(ctx)
	p := c.R.Stream(c.stream.who).Call(Op{Node: node, Kind: KindRelease, Key: r.key, Token: r.token})
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer cancel()
		recordOutcome(p, e.Release(dctx, r.key, r.token, r.session), 0, 0)
	}()
	return func() { <-done }
}

func (c *Client) release(ctx context.Context, r releaseArgs) {
	node, e := c.via()
	if e == nil {
		return
	}
	dctx, cancel := c.deadline(ctx)
	defer cancel()
	p := c.stream.Call(Op{Node: node, Kind: KindRelease, Key: r.key, Token: r.token})
	err := e.Release(dctx, r.key, r.token, r.session)
	switch recordOutcome(p, err, 0, 0) {
	case Uncertain:
		if c.unsettled == nil {
			c.unsettled = map[string]releaseArgs{}
		}
		c.unsettled[r.key] = r
		c.late = append(c.late, r)
		return
	case Failed:
		return // nothing changed
	case OK:
		if c.Rng.IntN(4) == 0 {
			c.late = append(c.late, r)
		}
	}
	if c.unsettled[r.key] == r {
		delete(c.unsettled, r.key)
	}
}

func (c *Client) read(ctx context.Context, key string) {
	node, e := c.via()
	if e == nil {
		return
	}
	dctx, cancel := c.deadline(ctx)
	defer cancel()
	p := c.stream.Call(Op{Node: node, Kind: KindRead, Key: key})
	token, err := e.Read(dctx, key)
	recordOutcome(p, err, token, 0)
}

func (c *Client) close(ctx context.Context, s *session) {
	node, e := c.via()
	if e == nil {
		return
	}
	dctx, cancel := c.deadline(ctx)
	defer cancel()
	p := c.stream.Call(Op{Node: node, Kind: KindClose})
	recordOutcome(p, e.Close(dctx, s.id), 0, 0)
}

// outcomeOf classifies the error of a call.
func outcomeOf(err error) Outcome {
	switch fsm.CodeOf(err) {
	case fsm.CodeDone:
		return OK
	case fsm.CodeNoQuorum, fsm.CodeNotReady, fsm.CodeClosing, fsm.CodeOverloaded:
		return Failed
	case fsm.CodeUncertain, fsm.CodeInternal: // a bare context error has no code
		return Uncertain
	}
	return Refused
}

// recordOutcome completes p according to err.
func recordOutcome(p *Pending, err error, got, heldBy uint64) Outcome {
	code, outcome := fsm.CodeOf(err).String(), outcomeOf(err)
	switch outcome {
	case OK:
		p.OK(got)
	case Failed:
		p.Failed(code)
	case Uncertain:
		p.Uncertain(code)
	case Refused:
		p.Refused(code, heldBy)
	}
	return outcome
}

// sleep waits for d. It returns false if ctx is done first.
func sleep(ctx context.Context, d time.Duration) bool {
	return syncutil.Sleep(ctx, d) == nil
}
