package coordtest

import (
	"context"
	"fmt"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// Client stands for an instance that uses the HTTP API. It only has a session, which it renews
// itself, and reads its grants from a View.
type Client struct {
	w       *World
	session string
	id      string
	end     context.CancelFunc
	done    chan struct{}
}

// Client opens a session for an instance with the given name. It returns nil if there is no
// quorum or the name is taken.
func (w *World) Client(name string) *Client {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed || !w.hasQuorum() {
		return nil
	}
	w.sessions++
	c := &Client{w: w, session: fmt.Sprintf("%032x", w.sessions), id: name + ":client", done: make(chan struct{})}
	res := w.commit(&fsm.OpenSession{SessionId: c.session, TtlMs: w.timing.TTL.Milliseconds(), Name: name, InstanceId: c.id, ViaNodeId: "coordtest"})
	if fsm.ResultErr(res) != nil {
		return nil
	}
	ctx, cancel := context.WithCancel(context.Background())
	c.end = cancel
	w.clients = append(w.clients, c)
	go c.renewals(ctx)
	return c
}

func (c *Client) renewals(ctx context.Context) {
	defer close(c.done)
	for syncutil.Sleep(ctx, c.w.timing.Renew) == nil {
		c.w.mu.Lock()
		quorum := c.w.hasQuorum()
		c.w.mu.Unlock()
		if quorum {
			c.w.renew(c.session)
		}
	}
}

// SessionID and InstanceID return the IDs of the client's session and instance.
func (c *Client) SessionID() string  { return c.session }
func (c *Client) InstanceID() string { return c.id }

// Stop stops the renewals, as if the client's process had exited.
func (c *Client) Stop() {
	c.end()
	<-c.done
}

// Leases returns the leases of the client's session.
func (c *Client) Leases() (all []*fsm.Lease) {
	for l := range c.w.View().SessionLeases(c.session) {
		all = append(all, l)
	}
	return all
}

// Entries returns the length of the log.
func (w *World) Entries() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.log)
}

// Cordon cordons an instance, as an operator would. Uncordon reverses it.
func (w *World) Cordon(instanceID string) error   { return w.mark(instanceID, fsm.MarkCordon) }
func (w *World) Uncordon(instanceID string) error { return w.mark(instanceID, fsm.MarkUncordon) }

// expireWorkloadMark starts the timer of a pin or pause that has an expiry. w.mu is held.
func (w *World) expireWorkloadMark(m fsm.WorkloadMark) {
	if m.Mark == nil || m.ExpiresIn <= 0 {
		return
	}
	w.startLeaderTimer(m.ExpiresIn, func(term uint64) fsm.Op {
		if m.Group == "" {
			return &fsm.PauseSingleton{Key: m.Workload, MarkedRevision: m.Revision, Term: term}
		}
		if m.Kind == fsm.PinMark {
			return &fsm.SetPin{Group: m.Group, Workload: m.Workload, MarkedRevision: m.Revision, Term: term}
		}
		return &fsm.SetPause{Group: m.Group, Workload: m.Workload, MarkedRevision: m.Revision, Term: term}
	})
}

// Restart crashes a and starts a new instance on the same node. If proved is true, the restart
// proves that the former process is dead, so the entry that opens the new session ends the
// former one.
func (w *World) Restart(a *Instance, proved bool) *Instance {
	a.Crash()
	return w.start(newInstance(w, a.name, a.boot+1, proved))
}
