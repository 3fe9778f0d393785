package jepsen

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

// Member is a program in another language that takes part in a group: an
// instance with a session of its own, which is granted workloads by its
// keep-alives. It runs each from the answer that lists it, for as long as the
// contract lets it, and gives back what has ended. As the seed says it joins,
// leaves, closes its session, and goes away without a word.
type Member struct {
	Name, Group string
	// TTL is that of its sessions, Renew the interval of its keep-alives.
	TTL, Renew time.Duration
	// Stop is the longest that its work takes to stop when it is told to.
	Stop time.Duration
	R    *Recorder
	Rng  *rand.Rand // owned by the member
	Rate float64    // of its clock
	// Nodes and Endpoint are the ways in; an endpoint is nil while its node is down.
	Nodes    []string
	Endpoint func(node string) Endpoint
	// Calm tells whether it is to stay as it is; nil: never.
	Calm func() bool

	sessions int // sessions opened so far
}

// assignment is one workload that a member has.
type assignment struct {
	token    uint64
	stop     func()        // tells the work to end
	done     chan struct{} // closed when it has
	released atomic.Bool   // the cluster was told that it has
}

// memberSession is one session of a member.
type memberSession struct {
	m      *Member
	who    string
	id     string
	active context.Context // ends when it says nothing any more

	mu          sync.Mutex
	until       map[uint64]time.Duration // guarded by mu; of a grant, by the observer's clock
	assignments map[string]*assignment   // owned by tend
	last        map[string]uint64        // owned by tend: the newest token that was dealt with
	wg          sync.WaitGroup
}

// Run takes part until ctx ends; what runs then has ended when it returns.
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

// open opens a session and joins the group with it; nil if that fails.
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
		m.R.Notef(s.who, "join %s, try %d: %v", m.Group, try+1, err)
	}
	// An answer that was lost may have been a yes: it tends what it is granted.
	return s
}

// Ways in which an attendance ends.
const (
	leavesGroup = iota // it leaves the group, gives back what it has, and closes its session
	closes             // it stops what it has and closes its session
	vanishes           // it says nothing any more, and stops what it has when its trust is used up
)

// run keeps the session alive until the seed says otherwise, or it is lost.
func (s *memberSession) run(ctx context.Context) {
	m := s.m
	active, deactivate := context.WithCancel(ctx)
	defer deactivate()
	defer s.wg.Wait() // for what is to be given back
	s.active = active
	how := [...]int{leavesGroup, leavesGroup, leavesGroup, closes, vanishes}[m.Rng.IntN(5)]
	leaveAt := m.R.Now() + draw(m.Rng, 5*time.Second, 40*time.Second)
	m.R.Notef(s.who, "joins %s", m.Group)
	left := false
	for s.keepAlive(ctx) {
		switch now := m.R.Now(); {
		case now < leaveAt || m.Calm != nil && m.Calm():
		case how == vanishes:
			m.R.Notef(s.who, "says nothing any more")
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

// close closes the session after its work.
func (s *memberSession) close(ctx context.Context) {
	s.stopAll()
	s.m.R.Notef(s.who, "closes its session")
	if e := s.m.via(); e != nil {
		cctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_ = e.Close(cctx, s.id) // else it runs out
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

// keepAlive is one keep-alive and what follows from it; false when the session is
// lost or ctx has ended.
func (s *memberSession) keepAlive(ctx context.Context) bool {
	e := s.m.via()
	if e == nil {
		return ctx.Err() == nil
	}
	sent := s.m.R.Now() // trust counts from here, however late the answer comes
	kctx, cancel := context.WithTimeout(ctx, s.m.Renew)
	trusted, leases, err := e.KeepAlive(kctx, s.id)
	cancel()
	if errors.Is(err, fsm.ErrSessionExpired) || ctx.Err() != nil {
		return false
	}
	if err != nil {
		return true // what it has ends by itself when its trust does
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
			// An answer that is older than the end of a duty still lists it.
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

// begin runs a workload and gives it back when it has ended.
func (s *memberSession) begin(ctx context.Context, key string, token uint64) {
	m := s.m
	workCtx, stop := context.WithCancel(ctx)
	a := &assignment{token: token, stop: stop, done: make(chan struct{})}
	s.assignments[key] = a
	var ends time.Duration // by itself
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

// work returns when it is told to and has taken its time, when it ends by
// itself, or when its trust is used up, whatever comes first.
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

// release releases a grant whose work has ended, until that is answered.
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
