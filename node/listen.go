package node

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/transport"
)

// clientConfig returns what the node needs to dial a peer.
func (n *Node) clientConfig() transport.Config {
	c := n.cfg
	return transport.Config{
		Network: c.Network, Secret: c.Secret, TLS: c.TLS, GossipKey: c.GossipKey, GossipKeys: c.GossipKeys, SameUser: c.sameUserOnly(),
		ClusterName: c.ClusterName, Identity: n.identity,
	}
}

// bind starts listening. It retries while the port is in use, a name does not resolve, or the
// machine has no address yet.
func (n *Node) bind(ctx context.Context) error {
	if err := n.awaitAdvertise(ctx); err != nil {
		return err
	}
	cfg := n.clientConfig()
	cfg.Bind, cfg.Insecure, cfg.ExtraTimeout = n.cfg.Bind, n.cfg.Insecure, n.latency.ExtraForIO
	cfg.Admit, cfg.Answered, cfg.Logger = n.admitUnique, afterResponse(n.cfg.hooks), n.log
	cfg.Refused = func(e *transport.RefusedError) {
		n.noteWrongSecret(e)
		n.handleRefusal(e)
	}
	began := time.Now()
	for wait := 100 * time.Millisecond; ; wait = min(2*wait, 5*time.Second) {
		var awaitRoute bool
		cfg.Advertise, awaitRoute = n.firstAddress(ctx)
		t, err := transport.Listen(cfg)
		if err == nil {
			n.trans.Store(t)
			n.book.Learn(n.ident.ID, t.AdvertiseAddr(), n.ident.Boot())
			return nil
		}
		if _, unresolved := errors.AsType[*net.DNSError](err); !unresolved && !awaitRoute && !retryBind(err) {
			return err
		}
		n.life.SetMemberErr(fsm.Errorf(fsm.CodeNotReady, "cannot listen on %s yet: %v", n.cfg.Bind, err))
		if due := n.members.logLimiter.Allow("bind"); due && awaitRoute {
			n.log.Log(ctx, warnIf(time.Since(began) > advertiseGrace), "waiting for a route to a join address: set --advertise if this persists", "err", err)
		} else if due {
			n.log.Warn("cannot listen, retrying: stop the process that uses the address or set another bind address", "addr", n.cfg.Bind, "err", err)
			if err := n.checkOwnID(ctx, n.cfg.Bind); err != nil {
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
func (n *Node) awaitAdvertise(ctx context.Context) error {
	if host := hostOf(n.cfg.Advertise); host == "" || isIP(host) {
		return nil
	}
	n.life.SetMemberErr(fsm.Errorf(fsm.CodeNotReady, "resolving the advertised name %s", n.cfg.Advertise)) // a lookup can take seconds to fail
	began := time.Now()
	for wait := 100 * time.Millisecond; ; wait = min(2*wait, 2*time.Second) {
		lookup, cancel := context.WithTimeout(ctx, 10*time.Second)
		found, err := n.cfg.Network.Lookup(lookup, n.cfg.Advertise)
		cancel()
		if err == nil || len(found) > 0 || ctx.Err() != nil { // a partial answer is enough
			return ctx.Err()
		}
		n.life.SetMemberErr(fsm.Errorf(fsm.CodeNotReady, "the advertised name does not resolve yet: %v", err))
		if n.members.logLimiter.Allow("advertise") {
			n.log.Log(ctx, warnIf(time.Since(began) > advertiseGrace), "the advertised name does not resolve yet, retrying: check --advertise if this persists", "advertise", n.cfg.Advertise, "err", err)
		}
		if err := syncutil.Sleep(ctx, wait); err != nil {
			return err
		}
	}
}

func (n *Node) unbind() error { return n.trans.Load().Close() }
