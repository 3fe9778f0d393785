package readindex_test

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/lease/readindex"
	"github.com/miwnode/miwnode/internal/testing/fakecluster"
	"github.com/miwnode/miwnode/transport"
)

// A linearizable read sees every write acknowledged before it. On a lagging follower, it
// waits.
func TestRead_Linearizable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		lead, n := c.Nodes[0], c.Nodes[1]
		id := lead.OpenSession()
		n.OpenSession()
		defer lead.Service.Holder.Runs.Claim("k", "")()
		n.SetLag(true)
		token := lead.Must(&fsm.Acquire{Key: "k", SessionId: id}).Token
		if v, fresh, err := n.Reader.Read(t.Context(), readindex.Local); err != nil || fresh.Revision != v.Revision() {
			t.Errorf("local: %+v, %v", fresh, err)
		} else if _, ok := v.Lease("k"); ok {
			t.Error("the lagging replica has the write already: the test shows nothing")
		}
		if _, _, err := n.Reader.Read(fakecluster.TimeoutIn(t, time.Second), readindex.Linearizable); !errors.Is(err, fsm.ErrNoQuorum) {
			t.Errorf("a replica that does not catch up: %v, want ErrNoQuorum at the deadline", err)
		}
		go func() { time.Sleep(time.Second); n.SetLag(false) }()
		v, fresh, err := n.Reader.Read(fakecluster.TimeoutIn(t, 5*time.Second), readindex.Linearizable)
		if err != nil {
			t.Fatal(err)
		}
		if l, ok := v.Lease("k"); !ok || l.Token != token {
			t.Errorf("lease %+v, want token %d", l, token)
		}
		if fresh.Age < time.Second || fresh.Age > 1100*time.Millisecond || fresh.Revision != v.Revision() {
			t.Errorf("freshness %+v, want an age of the 1s that it waited", fresh)
		}
	})
}

// A deposed leader that does not know it was replaced serves no linearizable read.
func TestRead_DeposedLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		old := c.Nodes[0]
		old.OpenSession()
		c.Isolate(old)
		c.Elect(1)
		if _, ok := old.Serving(); !ok {
			t.Fatal("the old leader knows: the test shows nothing")
		}
		began := time.Now()
		if _, _, err := old.Reader.Read(fakecluster.TimeoutIn(t, 2*time.Second), readindex.Linearizable); !errors.Is(err, fsm.ErrNoQuorum) {
			t.Errorf("%v, want ErrNoQuorum", err)
		}
		if d := time.Since(began); d != 2*time.Second {
			t.Errorf("took %v, want the 2s it was given", d)
		}
		if _, _, err := c.Nodes[2].Reader.Read(fakecluster.TimeoutIn(t, 2*time.Second), readindex.Linearizable); err != nil {
			t.Errorf("through the new leader: %v", err)
		}
	})
}

// A bounded read calls the leader only if the replica may be too stale. Keep-alives keep it
// fresh.
func TestRead_Bounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		n.OpenSession()
		time.Sleep(10*time.Second + 600*time.Millisecond)
		var asked atomic.Int32
		c.Mu.Lock()
		c.Before = func(_ *fakecluster.Node, m transport.Method) error {
			if m == protocol.MethodReadIndex {
				asked.Add(1)
			}
			return nil
		}
		c.Mu.Unlock()
		if _, fresh, err := n.Reader.Read(t.Context(), readindex.Bounded(time.Second)); err != nil || fresh.Age > time.Second || asked.Load() != 0 {
			t.Errorf("bounded by 1s: %+v, %v, asked %d times; want the replica as it is", fresh, err, asked.Load())
		}
		if _, fresh, err := n.Reader.Read(t.Context(), readindex.Bounded(100*time.Millisecond)); err != nil || fresh.Age > 100*time.Millisecond || asked.Load() != 1 {
			t.Errorf("bounded by 100ms: %+v, %v, asked %d times; want one question", fresh, err, asked.Load())
		}
		c.Isolate(n)
		time.Sleep(5 * time.Second)
		if _, fresh, err := n.Reader.Read(t.Context(), readindex.Local); err != nil || fresh.Age < 5*time.Second {
			t.Errorf("local while cut off: %+v, %v; want an age of 5s and more", fresh, err)
		}
		if _, _, err := n.Reader.Read(fakecluster.TimeoutIn(t, time.Second), readindex.Bounded(time.Second)); !errors.Is(err, fsm.ErrNoQuorum) {
			t.Errorf("bounded while cut off: %v, want ErrNoQuorum", err)
		}
	})
}

// All waiting reads share one request to the leader.
func TestRead_Shared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		n.OpenSession()
		var asked atomic.Int32
		c.Mu.Lock()
		c.Delay = 10 * time.Millisecond
		c.Before = func(from *fakecluster.Node, m transport.Method) error {
			if m == protocol.MethodReadIndex {
				asked.Add(1)
			}
			return nil
		}
		c.Mu.Unlock()
		var wg sync.WaitGroup
		for range 1000 {
			wg.Go(func() {
				if _, _, err := n.Reader.Read(t.Context(), readindex.Linearizable); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		if got := asked.Load(); got > 2 {
			t.Errorf("%d questions for 1000 reads, want 2 at most", got)
		}
	})
}
