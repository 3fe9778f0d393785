// Package transport carries all traffic between the nodes of a cluster over one port: gossip
// packets, gossip streams, raft streams and RPCs. It is for programs that configure package
// node directly. Applications need only packages miwnode, client and miwtest.
// Only the names that the manual or package miwnode uses are stable. The others may change in any release.
//
// # Overview
//
// [Listen] binds TCP and UDP on the same port. Every TCP stream begins with a handshake in
// which both ends send their [Identity] and the dialer names the stream's [Kind]. The stream
// runs inside mutual TLS if a [Secret] or a certificate ([LoadTLS]) is configured. After the
// handshake, the stream is passed to the component for its kind:
//
//   - [Transport.Raft] is the stream layer of raft.NetworkTransport. Its addresses are node
//     IDs.
//   - [Transport.Gossip] is the memberlist transport, for both packets and streams.
//   - [Transport.Call] and [Transport.Serve] provide RPCs, multiplexed over one connection per
//     peer that is opened on demand.
//
// The package handles addresses and frames and knows nothing about leases. One [Secret] is
// enough to secure a cluster; [NewCA], [NewNodeCert] and [NewGossipKey] are the alternative.
//
// # Guarantees
//
// Only a peer that passes the handshake gets a stream. The handshake refuses:
//
//   - a node of another cluster;
//   - an older boot of a known node;
//   - a second process with the same node ID and boot (a copied data directory);
//   - a node other than the one that the dialer wanted;
//   - a peer with a different secret or gossip key;
//   - a certificate from another CA, or for another node or host;
//   - any peer that Config.Admit rejects.
//
// The dialer gets a typed error. Both ends log the refusal with its reason and both addresses,
// at most once a minute per peer.
//
// Binding an address that other machines can reach requires a secret, or TLS and a gossip key,
// unless Config.Insecure is set.
//
// A handshake takes at most five seconds. 256 clients that connect and send nothing delay a
// peer by at most one second. A slow handler does not delay other calls. A dead peer affects
// only the calls to it, which fail within Config.PeerTimeout regardless of their deadlines.
// Every connection limits frame size, concurrent calls and bytes in flight. A panic in a
// handler is logged and returned to the caller as an error.
//
// Without TLS, the handshake protects against mistakes but not against attackers, because
// every field in it can be forged.
//
// # Concurrency
//
// All methods are safe for concurrent use. Each handler runs on its own goroutine.
// Config.Identity and Config.Admit are called concurrently and must not block. Close waits for
// all goroutines of the Transport and must not be called from a handler.
//
// # Errors
//
// An error from Call means one of three things:
//
//   - The handler returned an error (*[RPCError]).
//   - The request was not sent ([ErrNotSent], which [RefusedError] also matches).
//   - The outcome is unknown and the handler may have run ([ErrConnLost] or a context error).
//
// A request carries its remaining time, which the receiver counts from arrival, so clocks need
// not agree.
//
// # Testing
//
// Package memnet is an in-memory network for testing/synctest bubbles. This package blocks
// only on channels and timers, so real raft, memberlist and TLS run over memnet in simulated
// time.
package transport
