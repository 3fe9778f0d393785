// Package apphook gives an App what it needs from its node, without adding to the API of package
// node.
package apphook

import (
	"context"
	"net"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// Node is a *node.Node as an App sees it.
type Node interface {
	// Started returns a channel that is closed when Run is called.
	Started() <-chan struct{}
	// HoldReadiness makes Ready wait and ReadyErr return reason, until it is called with nil.
	HoldReadiness(reason error)
	ReadyErr() error
	// MemberErr is nil if the node works as a member, even if it tells a deploy that it is not ready.
	MemberErr() error
	// ServiceURL returns the URL that a session announces. It is "" if there is none, and for the
	// session of a client.
	ServiceURL(*fsm.Session) string
	// Dial connects to host:port on the node's network.
	Dial(ctx context.Context, addr string) (net.Conn, error)
}

// Of returns the Node of a *node.Node, and nil for any other value. Package node sets it.
var Of = func(node any) Node { return nil }

// runGrace is how long a call waits for Run, which another goroutine may be about to call.
const runGrace = 3 * time.Second

// AwaitRun waits until started is closed. It fails with advice if that does not happen soon,
// because the caller is then likely to be the one that would call Run.
func AwaitRun(ctx context.Context, started <-chan struct{}) error {
	if syncutil.IsClosed(started) {
		return nil
	}
	select {
	case <-started:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(runGrace):
		return fsm.Errorf(fsm.CodeNotReady, "Run has not been called, so there is no cluster to ask: declare start-up work such as a migration with App.Once, or call Run first in another goroutine")
	}
}
