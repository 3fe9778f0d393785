package harness

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// Member simulates an external program that takes part in a group through the API. It has its
// own session and learns of its workloads from keep-alive responses. It runs each workload
// while the lease is valid, and releases it afterwards. At random it joins, leaves, closes its
// session or disappears.
type Member struct {
	Name, Group string
	// TTL is the session TTL, and Renew the keep-alive interval.
	TTL, Renew time.Duration
	// Stop is the longest time its work takes to stop once cancelled.
	Stop time.Duration
	R    *Recorder
	Rng  *rand.Rand // owned by the member
	Rate float64    // the rate of its clock
	// Endpoint returns the API of one of the Nodes, or nil while that node is down.
	Nodes    []string
	Endpoint func(node string) Endpoint
	// While Calm returns true, the member stays in the group. It may be nil.
	Calm func() bool

	sessions int // number opened so far
}

// assignment is one workload that a member holds.
type assignment struct {
	token    uint64
	stop     func()        // cancels the work
	done     chan struct{} // closed when the work has returned
	released atomic.Bool   // the cluster has answered the release
}

// memberSession is one session of a member.
type memberSession struct {
	m      *Member
	who    string
	id     string
	active context.Context // done when the session sends no more requests

	mu          sync.Mutex
	until       map[uint64]time.Duration // guarded by mu; end of validity by token, on the observer's clock
	assignments map[string]*assignment   // owned by keepAlive
	last        map[string]uint64        // owned by keepAlive; the newest token handled, by key
	wg          sync.WaitGroup
}

// Run takes part in the group until ctx is done. All work has stopped when it returns.
func (m *Member) Run(ctx context.Context) {
	for ctx.Err() == nil {
		if s := m.open(ctx); s != nil {
			s.run(ctx)
		}
		sleep(ctx, draw(m.Rng, 300*time.Millisecond, 4*time.Second))
	}
}

func (m *Member) via() Endpoint {
	for _, i := range m.Rng.Perm(len(m.Nodes)) {
		if e := m.Endpoint(m.Nodes[i]); e != nil {
			return e
		}
	}
	return nil
}

func (m *Member) local(d time.Duration) time.Duration { return time.Duration(float64(d) / m.Rate) }

// open opens a session and joins the group. It returns nil if it cannot open a session.
func (m *Member) open(ctx context.Context) *memberSession {
	e := m.via()
	if e == nil {
		return nil
	}
	m.sessions++
	s := &memberSession{m: m, who: fmt.Sprintf("%s.%d", m.Name, m.sessions), until: map[uint64]time.Duration{}, assignments: map[string]*assignment{}, last: map[string]uint64{}}
	octx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	var err error
	if s.id, _, err = e.Open(octx, s.who, m.TTL, true); err != nil {
		return nil
	}
	for try := range 5 {
		if e = m.via(); e == nil {
			continue
		}
		jctx, cancel := context.WithTimeout(ctx, time.Second)
		err = e.Join(jctx, m.Group, s.id)
		cancel()
		if err == nil || errors.Is(err, fsm.ErrSessionExpired) || ctx.Err() != nil {
			break
		}
		m.R.Notef(s.who, "join %s, attempt %d: %v", m.Group, try+1, err)
	}
	// A join with a lost response may have succeeded, so handle grants in any case.
	return s
}

// Ways in which a member's session ends.
const (
	leavesGroup = iota // leave the group, release all workloads, then close the session
	closes             // stop all work, then close the session
	vanishes           // send nothing more, and stop work when its validity runs out
)

// run keeps the session alive for a random time, or until it is lost.
func (s *memberSession) run(ctx context.Context) {
	m := s.m
	active, deactivate := context.WithCancel(ctx)
	defer deactivate()
	defer s.wg.Wait() // for pending releases
	s.active = active
	how := [...]int{leavesGroup, leavesGroup, leavesGroup, closes, vanishes}[m.Rng.IntN(5)]
	leaveAt := m.R.Now() + draw(m.Rng, 5*time.Second, 40*time.Second)
	m.R.Notef(s.who, "joins %s", m.Group)
	left := false
	for s.keepAlive(ctx) {
		switch now := m.R.Now(); {
		case now < leaveAt || m.Calm != nil && m.Calm():
		case how == vanishes:
			m.R.Notef(s.who, "stops sending requests")
			deactivate()
			return
		case how == closes:
			s.close(ctx)
			return
		case !left:
			if e := m.via(); e != nil {
				lctx, cancel := context.WithTimeout(ctx, m.Renew)
				left = e.LeaveGroup(lctx, m.Group, s.id) == nil
				cancel()
			}
		case len(s.assignments) == 0:
			s.close(ctx)
			return
		}
		sleep(ctx, m.local(m.Renew))
	}
	s.stopAll()
}

// close stops all work and then closes the session.
func (s *memberSession) close(ctx context.Context) {
	s.stopAll()
	s.m.R.Notef(s.who, "closes its session")
	if e := s.m.via(); e != nil {
		cctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_ = e.Close(cctx, s.id) // on failure the session expires
	}
}

func (s *memberSession) stopAll() {
	for _, a := range s.assignments {
		a.stop()
	}
	for _, a := range s.assignments {
		<-a.done
	}
}

// keepAlive sends one keep-alive and starts or stops work according to the response. It
// returns false if the session is lost or ctx is done.
func (s *memberSession) keepAlive(ctx context.Context) bool {
	e := s.m.via()
	if e == nil {
		return ctx.Err() == nil
	}
	sent := s.m.R.Now() // validity counts from here, however late the response is
	kctx, cancel := context.WithTimeout(ctx, s.m.Renew)
	trusted, leases, err := e.KeepAlive(kctx, s.id)
	cancel()
	if errors.Is(err, fsm.ErrSessionExpired) || ctx.Err() != nil {
		return false
	}
	if err != nil {
		return true // work stops on its own when its validity runs out
	}
	held := map[string]uint64{}
	s.mu.Lock()
	for _, l := range leases {
		if l.Held && l.Group == s.m.Group {
			held[l.Key] = l.Token
			s.until[l.Token] = max(s.until[l.Token], sent+s.m.local(trusted))
		}
	}
	s.mu.Unlock()
	for key, a := range s.assignments {
		if held[key] != a.token {
			a.stop()
		}
		if a.released.Load() {
			delete(s.assignments, key)
		}
	}
	for _, l := range leases {
		switch {
		case l.Group != s.m.Group || s.assignments[l.Key] != nil || l.Token <= s.last[l.Key]:
			// A response that predates the release still lists the lease.
		case l.Held:
			s.last[l.Key] = l.Token
			s.begin(ctx, l.Key, l.Token)
		default:
			s.last[l.Key] = l.Token
			s.wg.Go(func() { s.release(&assignment{token: l.Token}, l.Key) })
		}
	}
	return true
}

// begin runs a workload and releases it afterwards.
func (s *memberSession) begin(ctx context.Context, key string, token uint64) {
	m := s.m
	workCtx, stop := context.WithCancel(ctx)
	a := &assignment{token: token, stop: stop, done: make(chan struct{})}
	s.assignments[key] = a
	var ends time.Duration // when the work finishes on its own; 0 for never
	if m.Rng.IntN(8) == 0 {
		ends = m.R.Now() + draw(m.Rng, 0, 20*time.Second)
	}
	stops := draw(m.Rng, 0, m.Stop)
	s.wg.Go(func() {
		defer stop()
		run := m.R.Start(Run{Proc: s.who, Key: key, Token: token, Own: true}, nil)
		s.work(workCtx, token, ends, stops)
		run.Stop()
		close(a.done)
		s.release(a, key)
	})
}

// work returns at the earliest of three times: stops after it is cancelled, at ends, or when
// the lease's validity runs out.
func (s *memberSession) work(workCtx context.Context, token uint64, ends, stops time.Duration) {
	now := s.m.R.Now
	trusted := func() time.Duration {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.until[token]
	}
	for workCtx.Err() == nil && now() < trusted() && (ends == 0 || now() < ends) {
		next := trusted()
		if ends > 0 {
			next = min(next, ends)
		}
		sleep(workCtx, next-now())
	}
	if workCtx.Err() != nil {
		sleep(context.WithoutCancel(workCtx), min(stops, trusted()-now()))
	}
}

// release releases a grant whose work has stopped, retrying until the outcome is known.
func (s *memberSession) release(a *assignment, key string) {
	for i := 0; s.active.Err() == nil; i++ {
		if e := s.m.Endpoint(s.m.Nodes[i%len(s.m.Nodes)]); e != nil {
			rctx, cancel := context.WithTimeout(s.active, s.m.Renew)
			err := e.Release(rctx, key, a.token, s.id)
			cancel()
			switch fsm.CodeOf(err) {
			case fsm.CodeDone, fsm.CodeStaleToken, fsm.CodeSessionExpired, fsm.CodeNotFound:
				a.released.Store(true)
				return
			}
		}
		sleep(s.active, s.m.local(s.m.Renew)/2)
	}
}
