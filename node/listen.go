package node

import (
	"context"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/transport"
)

// bind listens, trying for as long as somebody else has the port.
func (n *Node) bind(ctx context.Context) error {
	for wait := 100 * time.Millisecond; ; wait = min(2*wait, 5*time.Second) {
		t, err := transport.Listen(transport.Config{
			Network: n.cfg.Network, Bind: n.cfg.Bind, Advertise: n.cfg.Advertise, TLS: n.cfg.TLS, GossipKey: n.cfg.GossipKey,
			Insecure: n.cfg.Insecure, Identity: n.identity, Admit: n.admitUnique, Refused: n.refused, Answered: n.cfg.seams.answered(), Logger: n.log,
			SameUser: n.cfg.sameUserOnly(),
		})
		if err == nil {
			n.trans.Store(t)
			n.book.learn(n.ident.id, t.AdvertiseAddr(), n.ident.boot())
			return nil
		}
		if !retryBind(err) {
			return err
		}
		n.setReady(fsm.Errorf(fsm.CodeNotReady, "can't listen on %s yet: %v", n.cfg.Bind, err))
		if n.members.rare.ok("bind") {
			n.log.Warn("can't listen, trying again until it works: stop what uses the address or set another bind address", "addr", n.cfg.Bind, "err", err)
			if err := n.checkOwnID(ctx, n.cfg.Bind); err != nil {
				return err
			}
		}
		if err := pause(ctx, wait); err != nil {
			return err
		}
	}
}

func (n *Node) unbind() error { return n.trans.Load().Close() }
