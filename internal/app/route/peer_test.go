// The test of this file sleeps only in a bubble.

package route

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

type slowNode struct {
	Node
	calls atomic.Int32
	err   error
}

func (n *slowNode) Call(context.Context, *fsm.Session, []byte) ([]byte, error) {
	n.calls.Add(1)
	time.Sleep(time.Second)
	return nil, n.err
}

// Callers that arrive during a call share its failure, but need another call for a success.
func TestRefresh_SharesCalls(t *testing.T) {
	for failure, want := range map[error]int32{nil: 2, errors.New("down"): 1} {
		synctest.Test(t, func(t *testing.T) {
			node := &slowNode{err: failure}
			r, p := New(nil, node, nil), &peer{alive: t.Context()}
			var callers sync.WaitGroup
			for range 100 {
				callers.Go(func() {
					if _, err := r.refresh(t.Context(), p, time.Now()); !errors.Is(err, failure) {
						t.Errorf("got %v, want %v", err, failure)
					}
				})
				time.Sleep(time.Millisecond)
			}
			if callers.Wait(); node.calls.Load() != want {
				t.Errorf("%d calls, want %d", node.calls.Load(), want)
			}
		})
	}
}
