package join

import (
	"context"
	"errors"
	"net"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/node/internal/base/logging"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/transport"
)

// advertiseGrace is how long a node waits for its address before it warns. DNS servers often cache
// a missing name for 30 s.
const advertiseGrace = 45 * time.Second

// Bind starts listening. It retries while the port is in use, a name does not resolve, or the
// machine has no address yet.
func (j *Joiner) Bind(ctx context.Context) error {
	if err := j.awaitAdvertise(ctx); err != nil {
		return err
	}
	cfg := j.ClientConfig()
	cfg.Bind, cfg.Insecure, cfg.ExtraTimeout = j.Cfg.Bind, j.Cfg.Insecure, j.Latency.ExtraForIO
	cfg.PeerTimeout = j.peerTimeout()
	cfg.Admit, cfg.Answered, cfg.Logger = j.admitUnique, protocol.AfterResponse(j.Cfg.Hooks), j.Log
	cfg.Refused = func(e *transport.RefusedError) {
		j.access.NoteWrongSecret(e)
		j.handleRefusal(e)
	}
	began := time.Now()
	for wait := 100 * time.Millisecond; ; wait = min(2*wait, 5*time.Second) {
		var awaitRoute bool
		cfg.Advertise, awaitRoute = j.advertise.FirstAddress(ctx)
		t, err := transport.Listen(cfg)
		if err == nil {
			j.Transport.Store(t)
			j.Book.Learn(j.Ident.ID, t.AdvertiseAddr(), j.Ident.Boot())
			return nil
		}
		if _, unresolved := errors.AsType[*net.DNSError](err); !unresolved && !awaitRoute && !retryBind(err) {
			return err
		}
		j.Life.SetMemberErr(fsm.Errorf(fsm.CodeNotReady, "cannot listen on %s yet: %v", j.Cfg.Bind, err))
		if due := j.LogLimiter.Allow("bind"); due && awaitRoute {
			j.Log.Log(ctx, logging.WarnIf(time.Since(began) > advertiseGrace), "waiting for a route to a join address: set --advertise if this persists", "err", err)
		} else if due {
			j.Log.Warn("cannot listen, retrying: stop the process that uses the address or set another bind address", "addr", j.Cfg.Bind, "err", err)
			if err := j.checkOwnID(ctx, j.Cfg.Bind); err != nil {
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
func (j *Joiner) awaitAdvertise(ctx context.Context) error {
	if host := core.HostOf(j.Cfg.Advertise); host == "" || core.IsIP(host) {
		return nil
	}
	j.Life.SetMemberErr(fsm.Errorf(fsm.CodeNotReady, "resolving the advertised name %s", j.Cfg.Advertise)) // a lookup can take seconds to fail
	began := time.Now()
	for wait := 100 * time.Millisecond; ; wait = min(2*wait, 2*time.Second) {
		lookup, cancel := context.WithTimeout(ctx, 10*time.Second)
		found, err := j.Cfg.Network.Lookup(lookup, j.Cfg.Advertise)
		cancel()
		if err == nil || len(found) > 0 || ctx.Err() != nil { // a partial answer is enough
			return ctx.Err()
		}
		j.Life.SetMemberErr(fsm.Errorf(fsm.CodeNotReady, "the advertised name does not resolve yet: %v", err))
		if j.LogLimiter.Allow("advertise") {
			j.Log.Log(ctx, logging.WarnIf(time.Since(began) > advertiseGrace), "the advertised name does not resolve yet, retrying: check --advertise if this persists", "advertise", j.Cfg.Advertise, "err", err)
		}
		if err := syncutil.Sleep(ctx, wait); err != nil {
			return err
		}
	}
}

// Unbind closes the port and all connections.
func (j *Joiner) Unbind() error { return j.Transport.Load().Close() }

// retryBind reports whether binding may succeed later: the port is in use, or the address is
// not available yet.
func retryBind(err error) bool {
	return errors.Is(err, syscall.EADDRINUSE) || errors.Is(err, syscall.EADDRNOTAVAIL)
}

// admitConn accepts or refuses a connection whose handshake passed the transport's cluster ID
// check. If either side has no cluster yet, only RPC connections are allowed.
func (j *Joiner) admitConn(k transport.Kind, peer transport.Identity) error {
	mine := j.Ident.ClusterID()
	if k != transport.KindRPC && (mine == "" || peer.ClusterID != mine) {
		if mine == "" {
			j.observeHandshake(peer)
			// The leader dials a joining node before that node learns of its admission.
			return &transport.RefusedError{Refusal: transport.RefusedNotServing, Reason: "belongs to no cluster yet"}
		}
		return &transport.RefusedError{Refusal: transport.RefusedNotServing, Reason: "the peer belongs to no cluster yet"}
	}
	if k != transport.KindRPC && !peer.Provisional { // a guard makes calls too, and never sets it
		j.Current.Confirm(mine)
	}
	if peer.NodeID != j.Ident.ID && (mine == "" || peer.ClusterID == mine) {
		j.Book.Learn(peer.NodeID, peer.Addr, peer.Boot)
	}
	return nil
}

// peerTimeout returns how long a connection may be silent. After an outage, TCP retransmits up to twice
// as late as the outage was long, and a keep-alive waits behind that data. With a short TTL, the
// connection must be replaced while that can still save the session.
func (j *Joiner) peerTimeout() time.Duration {
	t := j.Cfg.Timing
	survivable := t.SessionTTL - t.Margin - t.StopBudget - t.RenewInterval
	return min(transport.DefaultPeerTimeout, max(survivable*2/3, 2*t.RaftTimeout))
}
