package rafttransport

import (
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/node/internal/protocol"
	"github.com/miwnode/miwnode/transport"
)

// memberDialer is a stream layer that accepts the addresses of protocol.ServerAddress. It
// connects only to a process on the data directory that the address names. Requests from such a
// process are not restricted: raft's own rules cover them, and the receiver's configuration may
// be out of date.
type memberDialer struct {
	raft.StreamLayer
	dialed sync.Map // the raft.ServerAddress values for which raft may hold connections
}

// Dial implements raft.StreamLayer.
func (d *memberDialer) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	id, directory := protocol.ParseServerAddress(to)
	conn, err := d.StreamLayer.Dial(raft.ServerAddress(id), timeout)
	if err != nil {
		return nil, err
	}
	if directory != "" {
		peer := conn.(interface{ Peer() transport.Identity }).Peer()
		if err := protocol.CheckDirectory(id, directory, peer.Directory); err != nil {
			_ = conn.Close() // nothing was sent
			return nil, err
		}
	}
	d.dialed.Store(to, nil)
	return conn, nil
}

// closeUnused closes the pooled connections to addresses that are not among servers.
func (t *Transport) closeUnused(servers []raft.Server) {
	for key := range t.dialer.dialed.Range {
		addr := key.(raft.ServerAddress)
		if slices.ContainsFunc(servers, func(s raft.Server) bool { return s.Address == addr }) {
			continue
		}
		// Raft closes a pooled connection only when a request on it fails. A peer that
		// still runs rejects this one, which has no term.
		id, _ := protocol.ParseServerAddress(addr)
		for range raftMaxPool {
			_ = t.NetworkTransport.AppendEntries(raft.ServerID(id), addr, &raft.AppendEntriesRequest{}, &raft.AppendEntriesResponse{})
		}
		t.dialer.dialed.Delete(addr)
	}
}
