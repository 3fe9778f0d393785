package lease_test

import (
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/testing/fakecluster"
	"github.com/miwnode/miwnode/transport"
)

// clientSessions is a follower whose client sessions are numbered from 0.
type clientSessions struct {
	*fakecluster.Node
	t        *testing.T
	requests atomic.Int32 // keep-alive requests between nodes
}

func openClientSessions(t *testing.T, count int, ttl time.Duration) *clientSessions {
	c := fakecluster.New(t, 3)
	s := &clientSessions{Node: c.Nodes[1], t: t}
	s.OpenSession()
	time.Sleep(100 * time.Millisecond) // out of step with the node's own keep-alives
	for i := range count {
		s.Must(&fsm.OpenSession{SessionId: strconv.Itoa(i), TtlMs: ttl.Milliseconds()})
	}
	c.Mu.Lock()
	defer c.Mu.Unlock()
	c.Before = func(_ *fakecluster.Node, m transport.Method) error {
		if m == protocol.MethodKeepAlive {
			s.requests.Add(1)
		}
		return nil
	}
	return s
}

// renew renews the sessions in [from, to) one after the other, and returns how long that took.
func (s *clientSessions) renew(from, to int) time.Duration {
	began := time.Now()
	for i := from; i < to; i++ {
		if _, err := s.Service.KeepAlives.Send(fakecluster.TimeoutIn(s.t, 3*time.Second), strconv.Itoa(i)); err != nil {
			s.t.Error(err)
		}
	}
	return time.Since(began)
}

func TestKeepAlive_RoutineOnesShareRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openClientSessions(t, 1000, 10*time.Second)
		var wg sync.WaitGroup
		for range 2 {
			s.requests.Store(0)
			for i := range 1000 {
				wg.Go(func() { s.renew(i, i+1) })
				time.Sleep(2 * time.Millisecond)
			}
			wg.Wait()
		}
		if got := s.requests.Load(); got > 110 {
			t.Errorf("%d requests for 1000 keep-alives in 2s, want one every 20ms", got)
		}
	})
}

func TestKeepAlive_OnlyRoutineOnesWait(t *testing.T) {
	const ttl, interval = 10 * time.Second, 2 * time.Second
	grant := func(s *clientSessions) { s.Must(&fsm.Acquire{Key: "k", SessionId: "0"}) }
	repeat := func(s *clientSessions) { time.AfterFunc(time.Millisecond, func() { s.renew(0, 1) }) }
	for name, tt := range map[string]struct {
		sessions int
		ttl, gap time.Duration
		before   func(*clientSessions)
		want     time.Duration
	}{
		"routine":                {100, ttl, interval, nil, 20 * time.Millisecond},
		"few sessions":           {99, ttl, interval, nil, 0},
		"short TTL":              {100, ttl / 2, interval, nil, 0},
		"early":                  {100, ttl, time.Second, nil, 0},
		"late":                   {100, ttl, 3 * time.Second, nil, 0},
		"changed leases":         {100, ttl, interval, grant, 0},
		"joined by an early one": {100, ttl, interval, repeat, time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := openClientSessions(t, tt.sessions, tt.ttl)
			s.renew(0, tt.sessions)
			time.Sleep(tt.gap)
			if tt.before != nil {
				tt.before(s)
			}
			if got := s.renew(0, 1); got != tt.want {
				t.Errorf("%s: took %v, want %v", name, got, tt.want)
			}
		})
	}
}

func TestKeepAlive_DelaysOfOneCallerDoNotAddUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openClientSessions(t, 300, 10*time.Second)
		for range 20 {
			took := s.renew(0, 300)
			if took > 2300*time.Millisecond {
				t.Fatalf("renewing all sessions in turn took %v, want little more than their interval", took)
			}
			time.Sleep(2*time.Second - took)
		}
	})
}

func TestKeepAlive_RoutineOneIsVerifiedAfterItsWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openClientSessions(t, 100, 10*time.Second)
		s.Node = s.Cluster.Nodes[0]
		s.renew(0, 100)
		time.Sleep(2 * time.Second)
		time.AfterFunc(10*time.Millisecond, func() { s.Cluster.Isolate(s.Node) })
		if _, err := s.Service.KeepAlives.Send(fakecluster.TimeoutIn(t, time.Second), "0"); !errors.Is(err, fsm.ErrNoQuorum) {
			t.Errorf("on an isolated leader: got %v, want ErrNoQuorum", err)
		}
	})
}

func TestKeepAlive_BurstDuringElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const sessions = 5000 // more than fit into one request
		s := openClientSessions(t, sessions, 10*time.Second)
		c := s.Cluster
		c.Mu.Lock()
		c.Delay = 10 * time.Millisecond
		c.Mu.Unlock()
		c.Depose(c.Nodes[0])
		var wg sync.WaitGroup
		for i := range sessions {
			wg.Go(func() { s.renew(i, i+1) })
		}
		time.Sleep(time.Second)
		s.requests.Store(0)
		c.Elect(2)
		wg.Wait()
		if got := s.requests.Load(); got > 50 {
			t.Errorf("%d requests after the election, want at most 50", got)
		}
	})
}
