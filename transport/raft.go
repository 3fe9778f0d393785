package transport

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// raftLayer is a raft.StreamLayer whose addresses are node IDs.
type raftLayer struct {
	layer   *layer
	resolve Resolver
}

// Resolver returns the address of a node. moved is closed when the address changes, and is nil
// if changes are not reported.
type Resolver func(nodeID string) (addr string, moved <-chan struct{}, err error)

var _ raft.StreamLayer = (*raftLayer)(nil)

// Raft returns a stream layer for raft.NetworkTransport. Server addresses are node IDs: Dial
// resolves the ID and accepts only that node, and Addr returns this node's ID. If a node moves
// during a dial, Dial retries at the new address.
//
// Closing the layer closes the streams that it accepted or dialed, but not the Transport. Raft
// can be called again to restart raft within the process; each call closes the previous layer.
func (t *Transport) Raft(resolve Resolver) raft.StreamLayer {
	return &raftLayer{layer: t.newLayer(KindRaft), resolve: resolve}
}

// Accept implements net.Listener.
func (r *raftLayer) Accept() (net.Conn, error) {
	select {
	case c := <-r.layer.accepted:
		return c, nil
	case <-r.layer.done:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (r *raftLayer) Close() error {
	r.layer.close()
	return nil
}

// Addr implements net.Listener. It returns the node ID.
func (r *raftLayer) Addr() net.Addr { return nodeAddr(r.layer.t.cfg.Identity().NodeID) }

// Dial implements raft.StreamLayer.
func (r *raftLayer) Dial(id raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	if r.layer.isShut() {
		return nil, ErrClosed
	}
	ctx, cancel := context.WithTimeout(r.layer.t.ctx, cmp.Or(timeout, handshakeTimeout))
	defer cancel()
	for {
		addr, moved, err := r.resolve(string(id))
		if err != nil {
			return nil, fmt.Errorf("find node %s: %w", id, err)
		}
		conn, err := r.dialUnless(ctx, moved, addr, string(id))
		if err != nil && syncutil.IsClosed(moved) && ctx.Err() == nil {
			continue
		}
		return conn, err
	}
}

// dialUnless dials addr and gives up when moved is closed. The old address may drop packets
// instead of refusing the connection.
func (r *raftLayer) dialUnless(ctx context.Context, moved <-chan struct{}, addr, id string) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	var watch sync.WaitGroup
	watch.Go(func() {
		select {
		case <-moved:
			cancel()
		case <-ctx.Done():
		}
	})
	defer watch.Wait()
	defer cancel()
	return r.layer.dial(ctx, addr, id)
}

// nodeAddr is a node ID as a net.Addr.
type nodeAddr string

func (nodeAddr) Network() string  { return "node" }
func (a nodeAddr) String() string { return string(a) }
