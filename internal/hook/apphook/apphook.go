// Package apphook gives an App and its work what they need from their node, without adding to the
// API of package node.
package apphook

import (
	"context"
	"log/slog"
	"net"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// Node is a *node.Node as an App sees it.
type Node interface {
	Locks
	// WarnBeforeRun is the function of that name, for the node's logger and Run method.
	WarnBeforeRun(key string) (stop func())
	// UnavailableVoters returns the sorted IDs of the voters that do not respond or cannot vote.
	UnavailableVoters() []string
	// HoldReadiness makes Ready wait and ReadyErr return reason, until it is called with nil.
	// The leader treats the node as one with a pending Once until all of onceKeys are done.
	HoldReadiness(reason error, onceKeys ...string)
	// AwaitsOnce reports whether key is among the current onceKeys.
	AwaitsOnce(key string) bool
	// AwaitVoters waits for the voter changes that preserve the quorum if a pending Once crashes
	// the node. It fails only if ctx is done.
	AwaitVoters(ctx context.Context) error
	// Rest records that the run has succeeded, and that its holder waits until the next one is due. The
	// time until done is called is not downtime. Call Rest before Finished.
	Rest(run uint64) (done func())
	// Terminations implements termwatch.Source.
	Terminations() (count uint64, guarded bool)
	// SetRestartsInPlace declares that the process does not exit after ErrRejoin.
	SetRestartsInPlace()
	ReadyErr() error
	// MemberErr is nil if the node works as a member, even if it tells a deploy that it is not ready.
	MemberErr() error
	// ServiceURL returns the URL that a session announces. It is "" if there is none, and for the
	// session of a client.
	ServiceURL(*fsm.Session) string
	// Dial connects to host:port on the node's network.
	Dial(ctx context.Context, addr string) (net.Conn, error)
	// Call sends body to the process of a node's session, even after this node has stopped. The reply
	// is empty if that process has no handler. The handler may run twice.
	Call(ctx context.Context, s *fsm.Session, body []byte) (reply []byte, err error)
	// HandleCalls sets the handler of the calls from other nodes.
	HandleCalls(func(body []byte) (reply []byte))
	// ReadOutput sends a query for the output of a worker to a node, which may be this one. The reply
	// is empty if that node has no handler. The error is fsm.ErrNotFound if it is another instance
	// by now.
	ReadOutput(ctx context.Context, who fsm.Identity, query []byte) (reply []byte, err error)
	// ServeOutput sets the handler of those queries.
	ServeOutput(func(query []byte) (reply []byte, err error))
}

// Of returns the Node of a *node.Node or of a wrapper that embeds one, and nil for any other value.
// Package node sets it.
var Of = func(node any) Node { return nil }

// Accepted reports whether the cluster has accepted the latest declaration of a *coord.Coordinator.
// Package coord sets it.
var Accepted func(coordinator any) bool

// runGrace is how long a call waits silently for Run, which another goroutine may be about to call.
const runGrace = 3 * time.Second

// WarnBeforeRun logs advice unless started is closed or stop is called soon. A call that still
// waits for Run by then may be blocking the goroutine that would call it.
func WarnBeforeRun(log *slog.Logger, started <-chan struct{}, key string) (stop func()) {
	if syncutil.IsClosed(started) {
		return func() {}
	}
	timer := time.AfterFunc(runGrace, func() {
		if !syncutil.IsClosed(started) {
			log.Warn("a call is waiting because Run has not been called: declare start-up work such as a migration with App.Once, or call Run in another goroutine", "key", key)
		}
	})
	return func() { timer.Stop() }
}
