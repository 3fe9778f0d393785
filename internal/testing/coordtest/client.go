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
	session := fmt.Sprintf("%032x", len(w.clients)+1)
	w.mu.Unlock()
	c := &Client{w: w, session: session, id: name + ":client", done: make(chan struct{})}
	if w.must(&fsm.OpenSession{SessionId: c.session, TtlMs: w.timing.SessionTTL.Milliseconds(), Name: name, InstanceId: c.id, ViaNodeId: "coordtest"}) != nil {
		return nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	ctx, cancel := context.WithCancel(context.Background())
	c.end = cancel
	w.clients = append(w.clients, c)
	go c.renewals(ctx)
	return c
}

func (c *Client) renewals(ctx context.Context) {
	defer close(c.done)
	for syncutil.Sleep(ctx, c.w.timing.RenewInterval) == nil {
		_, _ = c.w.leader.Service.KeepAlives.Send(ctx, c.session) // a session that has ended stays so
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
