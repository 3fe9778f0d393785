package rafttransport

import (
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/platform/sockerr"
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

// Probe opens a new connection to a server, and closes it. Established connections outlive a
// certificate and often a firewall rule, so they do not show that an election could open one.
func (t *Transport) Probe(to raft.ServerAddress, timeout time.Duration) error {
	conn, err := t.dialer.Dial(to, timeout)
	if err == nil {
		_ = conn.Close() // nothing was sent
	}
	return err
}

// closeUnused closes the pooled connections to addresses that are not among servers.
func (t *Transport) closeUnused(servers []raft.Server) {
	for key := range t.dialer.dialed.Range {
		addr := key.(raft.ServerAddress)
		if slices.ContainsFunc(servers, func(s raft.Server) bool { return s.Address == addr }) {
			continue
		}
		// Raft closes a pooled connection only when a request on it fails.
		id, _ := protocol.ParseServerAddress(addr)
		for range raftMaxPool {
			t.sendEmpty(raft.ServerID(id), addr)
		}
		t.dialer.dialed.Delete(addr)
	}
}

// sendEmpty uses one of raft's connections for a request without a term, which the peer rejects.
func (t *Transport) sendEmpty(id raft.ServerID, to raft.ServerAddress) {
	_ = t.NetworkTransport.AppendEntries(id, to, &raft.AppendEntriesRequest{}, &raft.AppendEntriesResponse{})
}

// closedErrors are the errors of a request on a connection that either side has closed.
var closedErrors = sockerr.WithNative(net.ErrClosed, io.EOF, syscall.ECONNRESET, syscall.EPIPE)

// retryPooled returns a call that is repeated, once for each pooled connection, while it fails with
// one of the causes. After a reset or a restart of the peer, dead connections stay in raft's pool
// until a request fails on them. Raft does not retry the requests of an election or a leadership
// transfer, and retries heartbeats too slowly for the leader lease.
func retryPooled(call func() error, causes ...error) func() error {
	return func() error {
		for range raftMaxPool {
			err := call()
			if !slices.ContainsFunc(causes, func(cause error) bool { return errors.Is(err, cause) }) {
				return err
			}
		}
		return call()
	}
}
