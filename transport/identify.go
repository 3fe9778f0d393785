package transport

import (
	"context"
	"fmt"
	"time"
)

// probeCluster is the cluster ID that Identify sends. Every release refuses a peer of another
// cluster, identifies itself in the refusal and keeps no record of the peer.
const probeCluster = "identity-probe"

// Identify returns the identity of the node that listens at addr. It opens no
// stream and neither end calls Admit, so Admit may use it. It fails if there is no
// connection within connectTimeout or no response before ctx ends.
func (t *Transport) Identify(ctx context.Context, addr string, connectTimeout time.Duration) (Identity, error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	defer context.AfterFunc(t.ctx, cancel)()
	raw, err := dialWithin(ctx, t.cfg.Network, addr, connectTimeout)
	if err != nil {
		return Identity{}, fmt.Errorf("identify %s: %w", addr, err)
	}
	defer raw.Close()
	defer context.AfterFunc(ctx, func() { _ = raw.Close() })()

	self := t.self()
	self.id.ClusterID, self.id.Addr = probeCluster, ""
	r, refused, err := t.sendHello(ctx, raw, KindRPC, self)
	if refused != nil {
		err = refused
	}
	if err != nil {
		return Identity{}, fmt.Errorf("identify %s: %w", addr, err)
	}
	id := identityOf(r.welcome.GetSelf())
	if err = checkNodeID(id.NodeID); err == nil && r.cert != nil {
		err = t.auth.checkName(r.cert.PeerCertificates[0], id.NodeID, id.Addr)
	}
	if err != nil {
		return Identity{}, fmt.Errorf("identify %s: %w", addr, err)
	}
	return id, nil
}
