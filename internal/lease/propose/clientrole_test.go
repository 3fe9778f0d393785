package propose_test

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/lease/propose"
	"github.com/miwnode/miwnode/internal/testing/fakecluster"
)

func TestPropose_ClientsTimeoutKeepsNoResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		p, id := c.Nodes[1].Proposer, c.Nodes[1].OpenSession()
		c.Mu.Lock()
		c.OnCommit = func(*fakecluster.Node, []byte) error { return fsm.ErrUncertain }
		c.Mu.Unlock()
		_, err := p.Propose(fakecluster.TimeoutIn(t, time.Second), &fsm.Release{Key: "k", Token: 1, SessionId: id}, propose.WithClientRole())
		if span, _ := p.RequestIDs(); !errors.Is(err, fsm.ErrUncertain) || span != 0 {
			t.Errorf("%v with %d open request IDs, want ErrUncertain and none", err, span)
		}
	})
}

func TestPropose_ClientsLeaveRoomInTheQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		p, id := c.Nodes[1].Proposer, c.Nodes[1].OpenSession()
		c.Depose(c.Nodes[0])
		p.SetLimit(100)
		client := propose.WithClientRole()
		var refused atomic.Int32
		var wg sync.WaitGroup
		for i := range 200 {
			wg.Go(func() {
				if _, err := p.Propose(t.Context(), &fsm.Acquire{Key: fmt.Sprint(i), SessionId: id}, client); errors.Is(err, fsm.ErrOverloaded) {
					refused.Add(1)
				}
			})
		}
		synctest.Wait()
		var own, release error
		wg.Go(func() { _, own = p.Propose(t.Context(), &fsm.Acquire{Key: "own", SessionId: id}) })
		wg.Go(func() { _, release = p.Propose(t.Context(), &fsm.Release{Key: "k", Token: 1, SessionId: id}, client) })
		synctest.Wait()
		c.Elect(2)
		wg.Wait()
		if refused.Load() != 150 || own != nil || release != nil {
			t.Errorf("%d of 200 refused, want 150; the node's acquire: %v; the client's release: %v", refused.Load(), own, release)
		}
	})
}
