package failover

import (
	"context"
	"net"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/transport"
)

// Streams counts the open raft connections from each peer. Raft closes a connection only after
// it has handled every request on it, so a peer without connections can no longer change this
// node's log.
type Streams struct {
	disconnected chan transport.Identity // peers whose last connection has ended
	changes      syncutil.Broadcast

	mu   sync.Mutex
	open map[string]int // by node ID
}

// NewStreams returns an empty Streams.
func NewStreams() *Streams {
	return &Streams{disconnected: make(chan transport.Identity, 16), open: make(map[string]int)}
}

// Track returns a layer that counts the connections that l accepts.
func (s *Streams) Track(l raft.StreamLayer) raft.StreamLayer { return trackedLayer{l, s} }

func (s *Streams) add(peer transport.Identity, delta int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.open[peer.NodeID] += delta; s.open[peer.NodeID] > 0 {
		return
	}
	delete(s.open, peer.NodeID)
	s.changes.Send()
	select {
	case s.disconnected <- peer:
	default: // raft's timeout covers it
	}
}

// Connected reports whether the peer has an open raft connection to this node.
func (s *Streams) Connected(id string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.open[id] > 0
}

// awaitDisconnect reports whether the peer's last connection ends before ctx is done.
func (s *Streams) awaitDisconnect(ctx context.Context, id string) bool {
	for changed := s.changes.Wait(); s.Connected(id); changed = s.changes.Wait() {
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

type trackedLayer struct {
	raft.StreamLayer
	streams *Streams
}

// Accept implements net.Listener.
func (l trackedLayer) Accept() (net.Conn, error) {
	conn, err := l.StreamLayer.Accept()
	if err != nil {
		return nil, err
	}
	peer := conn.(interface{ Peer() transport.Identity }).Peer()
	l.streams.add(peer, 1)
	return trackedConn{conn, sync.OnceFunc(func() { l.streams.add(peer, -1) })}, nil
}

type trackedConn struct {
	net.Conn
	closed func()
}

// Close implements net.Conn.
func (c trackedConn) Close() error {
	defer c.closed()
	return c.Conn.Close()
}
