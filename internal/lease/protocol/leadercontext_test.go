package protocol

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

type settableLeader struct {
	Leadership
	id      chan string // holds the current value
	changes syncutil.Broadcast
}

func (l *settableLeader) Leader() string           { id := <-l.id; l.id <- id; return id }
func (l *settableLeader) Changed() <-chan struct{} { return l.changes.Wait() }
func (l *settableLeader) Term() uint64             { return 1 }
func (l *settableLeader) set(id string)            { <-l.id; l.id <- id }

func TestLeaderContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lead := &settableLeader{id: make(chan string, 1)}
		lead.id <- "a"
		c := NewLeaderContext(lead)
		watching, stop := context.WithCancel(t.Context())
		go c.Watch(watching)
		synctest.Wait()

		// The caller notices the change first, and calls the new leader.
		forA := c.Context()
		lead.set("b")
		forB := c.Context()
		lead.changes.Send()
		synctest.Wait()
		if context.Cause(forA) != ErrNewLeader || forB.Err() != nil {
			t.Errorf("the context for the old leader has %v, and that for the new one %v", context.Cause(forA), context.Cause(forB))
		}

		lead.set("c")
		lead.changes.Send()
		synctest.Wait()
		if context.Cause(forB) != ErrNewLeader {
			t.Errorf("a change that only Watch has noticed gives %v", context.Cause(forB))
		}

		stop()
		synctest.Wait()
		if lead.set("d"); c.Context().Err() == nil {
			t.Error("a context is live after Watch has returned")
		}
	})
}
