package join

import (
	"context"
	"errors"
	"net"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/base/failpoint"
	"github.com/miwnode/miwnode/node/internal/base/protocol"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/transport"
)

// How long a starting node waits before the wait becomes a warning.
const (
	advertiseGrace = 45 * time.Second // DNS servers often cache a missing name for 30 s
)

// responseFailpoints are the failpoints before and after the response to an RPC.
type responseFailpoints struct{ before, after failpoint.Name }

var methodFailpoints = map[transport.Method]responseFailpoints{
	protocol.MethodPropose:    {failpoint.CommandsAnswer, failpoint.CommandsAnswered},
	protocol.MethodKeepAlive:  {failpoint.KeepAliveAnswer, failpoint.KeepAliveAnswered},
	protocol.MethodTerm:       {failpoint.TermAnswer, failpoint.TermAnswered},
	protocol.MethodReadIndex:  {failpoint.ReadAnswer, failpoint.ReadAnswered},
	protocol.MethodCommitment: {failpoint.CommitmentAnswer, failpoint.CommitmentAnswered},
}

// Bind starts listening. It retries while the port is in use, a name does not resolve, or the
// machine has no address yet.
func (n *Joiner) Bind(ctx context.Context) error {
	if err := n.awaitAdvertise(ctx); err != nil {
		return err
	}
	cfg := n.ClientConfig()
	cfg.Bind, cfg.Insecure, cfg.ExtraTimeout = n.Cfg.Bind, n.Cfg.Insecure, n.Latency.ExtraForIO
	cfg.Admit, cfg.Answered, cfg.Logger = n.admitUnique, afterResponse(n.Cfg.Hooks), n.Log
	cfg.Refused = func(e *transport.RefusedError) {
		n.Access.NoteWrongSecret(e)
		n.handleRefusal(e)
	}
	began := time.Now()
	for wait := 100 * time.Millisecond; ; wait = min(2*wait, 5*time.Second) {
		var awaitRoute bool
		cfg.Advertise, awaitRoute = n.Advertise.FirstAddress(ctx)
		t, err := transport.Listen(cfg)
		if err == nil {
			n.Trans.Store(t)
			n.Book.Learn(n.Ident.ID, t.AdvertiseAddr(), n.Ident.Boot())
			return nil
		}
		if _, unresolved := errors.AsType[*net.DNSError](err); !unresolved && !awaitRoute && !retryBind(err) {
			return err
		}
		n.Life.SetMemberErr(fsm.Errorf(fsm.CodeNotReady, "cannot listen on %s yet: %v", n.Cfg.Bind, err))
		if due := n.LogLimiter.Allow("bind"); due && awaitRoute {
			n.Log.Log(ctx, core.WarnIf(time.Since(began) > advertiseGrace), "waiting for a route to a join address: set --advertise if this persists", "err", err)
		} else if due {
			n.Log.Warn("cannot listen, retrying: stop the process that uses the address or set another bind address", "addr", n.Cfg.Bind, "err", err)
			if err := n.checkOwnID(ctx, n.Cfg.Bind); err != nil {
				return err
			}
		}
		if err := syncutil.Sleep(ctx, wait); err != nil {
			return err
		}
	}
}

// awaitAdvertise waits until the advertised name resolves. An orchestrator often publishes a
// replica's name only after starting it, and a node that joined before then would be an
// unreachable member.
func (n *Joiner) awaitAdvertise(ctx context.Context) error {
	if host := core.HostOf(n.Cfg.Advertise); host == "" || core.IsIP(host) {
		return nil
	}
	n.Life.SetMemberErr(fsm.Errorf(fsm.CodeNotReady, "resolving the advertised name %s", n.Cfg.Advertise)) // a lookup can take seconds to fail
	began := time.Now()
	for wait := 100 * time.Millisecond; ; wait = min(2*wait, 2*time.Second) {
		lookup, cancel := context.WithTimeout(ctx, 10*time.Second)
		found, err := n.Cfg.Network.Lookup(lookup, n.Cfg.Advertise)
		cancel()
		if err == nil || len(found) > 0 || ctx.Err() != nil { // a partial answer is enough
			return ctx.Err()
		}
		n.Life.SetMemberErr(fsm.Errorf(fsm.CodeNotReady, "the advertised name does not resolve yet: %v", err))
		if n.LogLimiter.Allow("advertise") {
			n.Log.Log(ctx, core.WarnIf(time.Since(began) > advertiseGrace), "the advertised name does not resolve yet, retrying: check --advertise if this persists", "advertise", n.Cfg.Advertise, "err", err)
		}
		if err := syncutil.Sleep(ctx, wait); err != nil {
			return err
		}
	}
}

func (n *Joiner) Unbind() error { return n.Trans.Load().Close() }

// retryBind reports whether binding may succeed later: the port is in use, or the address is
// not available yet.
func retryBind(err error) bool {
	return errors.Is(err, syscall.EADDRINUSE) || errors.Is(err, syscall.EADDRNOTAVAIL)
}

// admitConn accepts or refuses a connection whose handshake passed the transport's cluster ID
// check. If either side has no cluster yet, only RPC connections are allowed.
func (n *Joiner) admitConn(k transport.Kind, peer transport.Identity) error {
	mine := n.Ident.ClusterID()
	if k != transport.KindRPC && (mine == "" || peer.ClusterID != mine) {
		if mine == "" {
			n.observeHandshake(peer)
			// The leader dials a joining node before that node learns of its admission.
			return &transport.RefusedError{Refusal: transport.RefusedNotServing, Reason: "belongs to no cluster yet"}
		}
		return &transport.RefusedError{Refusal: transport.RefusedNotServing, Reason: "the peer belongs to no cluster yet"}
	}
	if k != transport.KindRPC && !peer.Provisional { // a guard makes calls too, and never sets it
		n.Current.Confirm(mine)
	}
	if peer.NodeID != n.Ident.ID && (mine == "" || peer.ClusterID == mine) {
		n.Book.Learn(peer.NodeID, peer.Addr, peer.Boot)
	}
	return nil
}

// BeforeResponse triggers the failpoint before the response to m.
func BeforeResponse(s *failpoint.Hooks, m transport.Method) error {
	if s.Step == nil {
		return nil
	}
	if of, ok := methodFailpoints[m]; ok {
		return s.Step(of.before)
	}
	return nil
}

// afterResponse returns the callback that the transport calls after it has sent a response, or
// nil if no failpoint hook is set.
func afterResponse(s *failpoint.Hooks) func(transport.Method) {
	if s.Step == nil {
		return nil
	}
	return func(m transport.Method) {
		if of, ok := methodFailpoints[m]; ok {
			_ = s.Step(of.after) // too late to fail: the response is sent
		}
	}
}
