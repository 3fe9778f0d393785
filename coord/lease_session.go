package coord

import (
	"context"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// sessionMonitor is what all leases and runners of one Cluster share, so that ten
// thousand of them cost one goroutine here, and one for each session in use:
// it sees the instance drain and the node close, and remembers the trust of
// the sessions.
type sessionMonitor struct {
	c    Cluster
	refs int // guarded by lookouts.Mutex
	quit chan struct{}
	work sync.WaitGroup
	kick chan struct{} // the set of sessions began or ceased to be empty

	mu         sync.Mutex
	halt       context.Context // ends, with the cause, when the instance drains or the node closes
	cancelHalt context.CancelCauseFunc
	sessions   map[string]*session
	groups     map[string]bool // whose Coordinators run
}

// session is one that leases of this process hang on.
type session struct {
	monitor *sessionMonitor
	id      string
	ending  context.Context // ends with ErrSessionLost when the work is told to stop
	ended   <-chan struct{} // closed when the work is made to stop
	quit    chan struct{}

	refs    int // guarded, like samples, by the lookout's mutex
	samples []validitySample
}

// keptSamples times the renew interval is how far back readings of trust
// reach: more than any TTL whose session survives.
const keptSamples = 32

// monitors are those in use. It exists because a Lease and a Runner know only
// the Cluster they were given.
var monitors = struct {
	sync.Mutex
	of map[Cluster]*sessionMonitor
}{of: make(map[Cluster]*sessionMonitor)}

// monitorFor returns the lookout of c; leave must be called once.
func monitorFor(c Cluster) *sessionMonitor {
	monitors.Lock()
	defer monitors.Unlock()
	mon := monitors.of[c]
	if mon == nil {
		mon = &sessionMonitor{c: c, quit: make(chan struct{}), kick: make(chan struct{}, 1), sessions: make(map[string]*session), groups: make(map[string]bool)}
		mon.halt, mon.cancelHalt = context.WithCancelCause(context.Background())
		wake, unwatch := c.Watch(fsm.InstanceTopic(c.InstanceID()))
		mon.work.Go(func() { mon.run(wake, unwatch) })
		monitors.of[c] = mon
	}
	mon.refs++
	return mon
}

// unref gives the lookout up; the last one ends it.
func (mon *sessionMonitor) unref() {
	monitors.Lock()
	defer monitors.Unlock()
	if mon.refs--; mon.refs > 0 {
		return
	}
	delete(monitors.of, mon.c)
	close(mon.quit)
	mon.work.Wait()
	mon.cancelHalt(context.Canceled)
}

func (mon *sessionMonitor) run(wake <-chan struct{}, unwatch func()) {
	defer unwatch()
	closing := mon.c.Closing()
	var ticker *time.Ticker
	var tick <-chan time.Time
	defer func() {
		if ticker != nil {
			ticker.Stop()
		}
	}()
	for {
		mon.refresh()
		select {
		case <-mon.quit:
			return
		case <-wake:
		case <-closing:
			closing = nil // once is enough
		case <-tick:
			mon.sample()
		case <-mon.kick:
			switch want := mon.inUse(); {
			case want && ticker == nil:
				ticker = time.NewTicker(max(mon.c.RenewInterval(), 10*time.Millisecond))
				tick = ticker.C
			case !want && ticker != nil:
				ticker.Stop()
				ticker, tick = nil, nil
			}
		}
	}
}

// refresh compares the halt with what the cluster says now, and returns why
// work must not begin, nil if it may.
func (mon *sessionMonitor) refresh() (cause error) {
	select {
	case <-mon.c.Closing():
		cause = ErrShutDown
	default:
		if mon.c.Draining() {
			cause = ErrDrained
		}
	}
	mon.mu.Lock()
	defer mon.mu.Unlock()
	switch {
	case cause != nil:
		mon.cancelHalt(cause)
	case mon.halt.Err() != nil: // undrained
		mon.halt, mon.cancelHalt = context.WithCancelCause(context.Background())
	}
	return cause
}

// halted returns a context that ends, with ErrDrained or ErrShutDown, once the
// instance drains or the node closes. An undrain shows in the next call only.
func (mon *sessionMonitor) halted() context.Context {
	mon.refresh()
	mon.mu.Lock()
	defer mon.mu.Unlock()
	return mon.halt
}

// session returns what is known of one that is to be used; leave must be called once.
func (mon *sessionMonitor) session(id string) *session {
	mon.mu.Lock()
	s := mon.sessions[id]
	if s == nil {
		ending, tell := context.WithCancelCause(context.Background())
		s = &session{monitor: mon, id: id, ending: ending, ended: mon.c.SessionEnded(id), quit: make(chan struct{})}
		told := mon.c.SessionEnding(id)
		mon.work.Go(func() {
			select {
			case <-told:
				tell(ErrSessionLost)
			case <-s.quit:
				tell(context.Canceled)
			}
		})
		mon.sessions[id] = s
	}
	s.refs++
	first := s.refs == 1
	mon.mu.Unlock()
	if first {
		mon.sample()
		mon.poke()
	}
	return s
}

func (s *session) unref() {
	s.monitor.mu.Lock()
	s.refs--
	last := s.refs == 0
	if last {
		delete(s.monitor.sessions, s.id)
		close(s.quit)
	}
	s.monitor.mu.Unlock()
	if last {
		s.monitor.poke()
	}
}

func (mon *sessionMonitor) poke() {
	select {
	case mon.kick <- struct{}{}:
	default:
	}
}

func (mon *sessionMonitor) inUse() bool {
	mon.mu.Lock()
	defer mon.mu.Unlock()
	return len(mon.sessions) > 0
}

// sample reads the trust of every session in use, and the revision after it.
func (mon *sessionMonitor) sample() {
	mon.mu.Lock()
	defer mon.mu.Unlock()
	for id, s := range mon.sessions {
		until := time.Now().Add(mon.c.Trusted(id))
		s.samples = append(s.samples, validitySample{until: until, revision: mon.c.View().Revision()})
		if n := len(s.samples) - keptSamples; n > 0 {
			s.samples = append(s.samples[:0], s.samples[n:]...)
		}
	}
}

// revokedUntil is revokedUntil of the readings of the session.
func (s *session) revokedUntil(revision uint64) time.Time {
	s.monitor.mu.Lock()
	defer s.monitor.mu.Unlock()
	return revokedUntil(s.samples, revision)
}

// registerGroup tells whether no other Coordinator of the group runs, and that one does.
func (mon *sessionMonitor) registerGroup(group string) bool {
	mon.mu.Lock()
	defer mon.mu.Unlock()
	if mon.groups[group] {
		return false
	}
	mon.groups[group] = true
	return true
}

func (mon *sessionMonitor) unregisterGroup(group string) {
	mon.mu.Lock()
	defer mon.mu.Unlock()
	delete(mon.groups, group)
}

// supportsGroups tells whether the cluster has been raised to the version that
// brought groups, and with them failures and stuck runs in the state.
func (mon *sessionMonitor) supportsGroups() bool {
	return mon.c.View().Cluster().Version >= groupsVersion
}

const groupsVersion = 2

// ensureValid returns nil once the session has trust enough to begin work under it.
// Where little is left it proves more first; what hinders the proof is tried
// again until ctx ends.
func (s *session) ensureValid(ctx context.Context) error {
	c := s.monitor.c
	for {
		if c.Trusted(s.id) >= minValidity(s.ttl()) {
			return nil
		}
		err := c.Confirm(ctx, s.id)
		if err == nil && c.Trusted(s.id) > 0 {
			return nil
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if fsm.CodeOf(err) == fsm.CodeSessionExpired {
			return ErrSessionLost
		}
		if err := pause(ctx, max(c.RenewInterval()/4, 10*time.Millisecond)); err != nil {
			return err
		}
	}
}

// ttl is the session's, by the copy. Where the copy does not have it, no trust
// is enough.
func (s *session) ttl() time.Duration {
	if r, ok := s.monitor.c.View().Session(s.id); ok && r.TTL > 0 {
		return r.TTL
	}
	return MaxSessionTTL
}

// background runs f in the background and keeps the lookout until it is done.
func (mon *sessionMonitor) background(f func()) {
	monitors.Lock()
	mon.refs++
	monitors.Unlock()
	go func() {
		defer mon.unref()
		f()
	}()
}
