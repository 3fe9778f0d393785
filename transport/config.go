package transport

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/platform/loopback"
)

// Kind identifies the protocol that a stream carries.
type Kind byte

// Stream kinds. The values are sent in the handshake and must never change.
const (
	KindGossip Kind = 'G'
	KindRaft   Kind = 'R'
	KindRPC    Kind = 'C'
)

// String returns the name of the kind.
func (k Kind) String() string {
	switch k {
	case KindGossip:
		return "gossip"
	case KindRaft:
		return "raft"
	case KindRPC:
		return "rpc"
	}
	return fmt.Sprintf("kind %q", byte(k))
}

// Identity is how a node identifies itself in the handshake.
type Identity struct {
	ClusterID string // "" until the node belongs to a cluster
	NodeID    string
	Boot      uint64 // increases with each start of the node
	Nonce     string // unique to this process
	Addr      string // advertised host:port; "" lets the Transport fill in its own
	// Directory identifies the node's data directory.
	Directory string
	// Provisional reports that the node runs a recovered or restored generation of its cluster
	// that must not stop an earlier generation with a quorum.
	Provisional bool
}

// defaultBind is the default listen address, which only the local machine can reach.
const defaultBind = "127.0.0.1:" + DefaultPort

// DefaultPeerTimeout is the default of Config.PeerTimeout.
const DefaultPeerTimeout = 3 * time.Second

// Config configures a Transport's addresses, identity and authentication.
type Config struct {
	// Network provides sockets and name resolution. Defaults to OS().
	Network Network
	// Bind is the host:port to listen on for both TCP and UDP. Defaults to 127.0.0.1:7400. Port 0
	// selects a free port.
	Bind string
	// Advertise is the host or host:port at which other nodes reach this node. Defaults to the
	// bound address, or to an address of this machine if the bound address is unspecified
	// (0.0.0.0).
	Advertise string
	// Secret replaces both TLS and GossipKey and cannot be combined with them. Removing a
	// secret closes the streams that were authenticated with it.
	Secret *Secret
	// TLS holds the certificates for mutual TLS on all streams. Nil means plaintext.
	// Removing a CA closes the streams that were authenticated with it.
	TLS *TLS
	// GossipKey (16, 24 or 32 bytes) is the key with which memberlist encrypts gossip. The
	// Transport uses it only to detect mismatched keys in the handshake and to validate a
	// non-loopback bind. Nil means plaintext.
	GossipKey []byte
	// GossipKeys is a reloadable alternative to GossipKey. Set at most one of them.
	GossipKeys *GossipKeys
	// Insecure allows a non-loopback bind without a secret, or TLS and gossip key.
	Insecure bool
	// SameUser restricts streams without TLS and packets without GossipKey, in both directions, to sockets of this process's user or of root. It needs Linux
	// and loopback addresses.
	SameUser bool
	// ClusterName refuses peers that have another name, unless both ends belong to the same
	// cluster already. The empty name matches any.
	ClusterName string
	// Identity returns the node's current identity. It is called for every handshake and every
	// call, so it must be cheap and must not block. The node ID and nonce never change. The
	// cluster ID changes once, from "" to its value, and the boot is final by then. Required
	// by Listen and NewClient.
	Identity func() Identity
	// Admit accepts or rejects a peer that has passed all other checks. Both ends of a new
	// stream call it, and the handshake waits for it. Its error is sent to the peer as the
	// reason. If it is nil, raft and gossip streams require both ends to belong to the same
	// cluster, and RPC streams do not.
	Admit func(k Kind, peer Identity) error
	// Refused is called for every handshake that either end refuses. It must not block.
	Refused func(*RefusedError)
	// Answered, if set, is called for each call that this node serves, after the response or
	// error has been queued.
	Answered func(Method)
	// PeerTimeout is how long a peer may stay silent while a response is outstanding before
	// the RPC connection is closed. The peer is pinged in the meantime. Defaults to
	// DefaultPeerTimeout.
	PeerTimeout time.Duration
	// ExtraTimeout returns the time to add to PeerTimeout and to the timeout of a handshake, because
	// peers are known to be slow. It is optional, and must not block.
	ExtraTimeout func() time.Duration
	// Logger receives refusals (rate limited) and errors. Nil discards them.
	Logger *slog.Logger

	_ struct{}
}

func (c Config) withDefaults() Config {
	if c.Network == nil {
		c.Network = OS()
	}
	c.Bind = cmp.Or(c.Bind, defaultBind)
	if c.ExtraTimeout == nil {
		c.ExtraTimeout = func() time.Duration { return 0 }
	}
	c.PeerTimeout = cmp.Or(c.PeerTimeout, DefaultPeerTimeout)
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	if c.Admit == nil {
		identity := c.Identity
		c.Admit = func(k Kind, peer Identity) error {
			if k != KindRPC && (peer.ClusterID == "" || identity().ClusterID == "") {
				return errors.New("one of the two nodes does not belong to a cluster yet")
			}
			return nil
		}
	}
	return c
}

// Validate reports all configuration errors at once. Each begins with the name of the field
// and suggests a fix.
func (c Config) Validate() error {
	return errors.Join(c.validateBind(), c.validateAdvertise(), c.validateGossipKey(), c.validateKeySources(), c.validatePeerTimeout())
}

func (c Config) validateBind() error {
	bind := cmp.Or(c.Bind, defaultBind)
	host, port, err := net.SplitHostPort(bind)
	if err != nil {
		return fieldError("Bind", "%q is not host:port: use a value such as %s", bind, defaultBind)
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return fieldError("Bind", "port %q of %q is not a number up to 65535", port, bind)
	}
	if loopback.IsHost(host) || c.Insecure || c.Secret != nil {
		return nil
	}
	var missing []string
	if c.TLS == nil {
		missing = append(missing, "TLS")
	}
	if len(c.gossipKeys()) == 0 {
		missing = append(missing, "GossipKey")
	}
	if missing == nil {
		return nil
	}
	return fieldError("Bind", "%s is reachable from other machines, but %s is not set: set Secret, or create credentials with `miwnode cert ca`, `miwnode cert node` and "+
		"`miwnode keygen`, or bind a loopback address like %s, or set Insecure if the network is trusted",
		bind, strings.Join(missing, " and "), defaultBind)
}

func (c Config) validateAdvertise() error {
	if c.Advertise == "" {
		return nil
	}
	host, _, err := splitHostPort(c.Advertise, "0")
	if err != nil {
		return fieldError("Advertise", "%w: use the host or host:port at which other nodes reach this node", err)
	}
	if isUnspecified(host) {
		return fieldError("Advertise", "%s is not a reachable address: use the host or host:port at which other nodes reach this node", c.Advertise)
	}
	// validateBind reports a Bind that cannot be parsed.
	if bound, _, err := net.SplitHostPort(cmp.Or(c.Bind, defaultBind)); err == nil && loopback.IsHost(host) && !loopback.IsHost(bound) {
		return fieldError("Advertise", "%s is reachable from this machine only, but Bind %s accepts other machines, which would be given that address: "+
			"advertise an address of this machine, or bind a loopback address", c.Advertise, c.Bind)
	}
	return nil
}

func (c Config) validateGossipKey() error {
	if n := len(c.GossipKey); n != 0 && !slices.Contains([]int{16, 24, 32}, n) {
		return fieldError("GossipKey", "has %d bytes, must have 16, 24 or 32: create one with `miwnode keygen`", n)
	}
	return nil
}

func (c Config) validateKeySources() error {
	switch {
	case c.Secret != nil && (c.TLS != nil || len(c.GossipKey) > 0 || c.GossipKeys != nil):
		return fieldError("Secret", "replaces TLS, GossipKey and GossipKeys: remove it or them")
	case c.GossipKeys != nil && len(c.GossipKey) > 0:
		return fieldError("GossipKeys", "replaces GossipKey: remove one of them")
	case c.Secret != nil && len(c.gossipKeys()) == 0:
		return fieldError("Secret", "is empty: use LoadSecret or ParseSecret")
	case c.GossipKeys != nil && len(c.gossipKeys()) == 0:
		return fieldError("GossipKeys", "is empty: use LoadGossipKeys")
	}
	return nil
}

// gossipKeys returns the keys that are accepted now.
func (c Config) gossipKeys() [][]byte {
	if keys := cmp.Or((*keyReloader)(c.Secret), (*keyReloader)(c.GossipKeys)).Current(); keys != nil {
		return keys.Gossip
	}
	if len(c.GossipKey) == 0 {
		return nil
	}
	return [][]byte{c.GossipKey}
}

func (c Config) validatePeerTimeout() error {
	if c.PeerTimeout != 0 && c.PeerTimeout < 100*time.Millisecond {
		return fieldError("PeerTimeout", "%v is too short to distinguish a dead peer from a busy one: use at least 100ms", c.PeerTimeout)
	}
	return nil
}

// validateIdentity checks the fields that only a running Transport needs.
func (c Config) validateIdentity() error {
	if c.Identity == nil {
		return fieldError("Identity", "is required")
	}
	if err := checkNodeID(c.Identity().NodeID); err != nil {
		return fieldError("Identity", "%w", err)
	}
	return nil
}

// fieldError returns an error that begins with the name of a Config field.
func fieldError(field, format string, args ...any) error {
	return fmt.Errorf("%s: %w", field, fmt.Errorf(format, args...))
}
