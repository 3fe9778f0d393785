package transport

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"unicode"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/transport/internal/transportpb"
)

// The handshake, inside TLS if that is configured:
//
//	dialer   → "MIW1" kind  | u16 length | Hello
//	listener → "MIW1" 'W'   | u16 length | Welcome
//	dialer   →                u16 length | Verdict (length 0: accepted)
//
// After that, the stream carries the protocol of its kind. The five-byte preface and the
// length field are the same in all versions, so that any two versions can exchange a refusal.
// A TLS record begins with 0x16, so the first byte shows whether the peer uses TLS.
const (
	magic       = "MIW"
	version     = '1'
	kindWelcome = 'W'
	prefaceSize = 5
	maxHello    = 4 << 10
	tlsRecord   = 0x16 // first byte of a TLS handshake record
)

// checkNodeID returns an error if id is not a valid node ID.
func checkNodeID(id string) error {
	switch {
	case id == "":
		return errors.New("node ID is empty")
	case len(id) > 128:
		return fmt.Errorf("node ID has %d bytes, at most 128 are allowed", len(id))
	case !utf8.ValidString(id):
		return fmt.Errorf("node ID %q is not UTF-8", id)
	}
	for _, r := range id {
		if unicode.IsControl(r) || unicode.IsSpace(r) {
			return fmt.Errorf("node ID %q has white space or control characters", id)
		}
	}
	return nil
}

func appendPreface(b []byte, kind byte) []byte {
	b = append(b, magic...)
	return append(b, version, kind)
}

// appendMessage appends m with a length prefix. A nil m is the empty message.
func appendMessage(b []byte, m proto.Message) ([]byte, error) {
	at := len(b)
	b = append(b, 0, 0)
	if m != nil {
		var err error
		if b, err = (proto.MarshalOptions{}).MarshalAppend(b, m); err != nil {
			return nil, fmt.Errorf("encode handshake: %w", err)
		}
	}
	n := len(b) - at - 2
	if n > maxHello {
		return nil, fmt.Errorf("encode handshake: %d bytes, at most %d are allowed", n, maxHello)
	}
	binary.BigEndian.PutUint16(b[at:], uint16(n))
	return b, nil
}

// readMessage reads one length-prefixed message and no further bytes.
func readMessage(r io.Reader, m proto.Message) error {
	var head [2]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return err
	}
	n := int(binary.BigEndian.Uint16(head[:]))
	if n > maxHello {
		return fmt.Errorf("handshake of %d bytes, at most %d are allowed", n, maxHello)
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(r, b); err != nil {
		if errors.Is(err, io.EOF) {
			err = io.ErrUnexpectedEOF
		}
		return err
	}
	if err := proto.Unmarshal(b, m); err != nil {
		return fmt.Errorf("decode handshake: %w", err)
	}
	return nil
}

// handshakeInfo is the content of a Hello: a node's identity, its cluster name and the check
// values of its gossip keys.
type handshakeInfo struct {
	id          Identity
	clusterName string
	checks      [][]byte
}

func (g handshakeInfo) hello() *transportpb.Hello {
	h := helloOf(g.id)
	h.ClusterName, h.GossipChecks = g.clusterName, g.checks
	return h
}

func helloOf(id Identity) *transportpb.Hello {
	return &transportpb.Hello{
		ClusterId: id.ClusterID, NodeId: id.NodeID, Boot: id.Boot, Nonce: id.Nonce, Addr: id.Addr,
		Directory: id.Directory, Provisional: id.Provisional,
	}
}

func handshakeInfoOf(h *transportpb.Hello) handshakeInfo {
	return handshakeInfo{id: identityOf(h), clusterName: h.GetClusterName(), checks: h.GetGossipChecks()}
}

func identityOf(h *transportpb.Hello) Identity {
	return Identity{
		ClusterID: h.GetClusterId(), NodeID: h.GetNodeId(), Boot: h.GetBoot(), Nonce: h.GetNonce(), Addr: h.GetAddr(),
		Directory: h.GetDirectory(), Provisional: h.GetProvisional(),
	}
}

// knownIncarnation returns the conflicting incarnation to send with a refusal, or nil.
func knownIncarnation(refused *RefusedError) *transportpb.Hello {
	if refused.Known.NodeID == "" {
		return nil
	}
	return helloOf(refused.Known)
}

// gossipCheck returns a value that distinguishes gossip keys without revealing them.
func gossipCheck(key []byte) []byte {
	if len(key) == 0 {
		return nil
	}
	h := hmac.New(sha256.New, key)
	h.Write([]byte("miwnode gossip key check 1"))
	return h.Sum(nil)[:8]
}

// sameGossip reports whether two ends have a gossip key in common, or both have none.
func sameGossip(a, b [][]byte) bool {
	if len(a) == 0 || len(b) == 0 {
		return len(a) == len(b)
	}
	for _, x := range a {
		for _, y := range b {
			if hmac.Equal(x, y) {
				return true
			}
		}
	}
	return false
}

// compareHandshakes performs the checks that need only the two Hellos.
func compareHandshakes(self, peer handshakeInfo) *RefusedError {
	refusal := func(r Refusal, format string, args ...any) *RefusedError {
		return &RefusedError{Refusal: r, Reason: fmt.Sprintf(format, args...), Peer: peer.id}
	}
	if err := checkNodeID(peer.id.NodeID); err != nil {
		return refusal(RefusedBadHandshake, "%v", err)
	}
	if a, b := self.id.ClusterID, peer.id.ClusterID; a != "" && b != "" && a != b {
		return refusal(RefusedOtherCluster, "%s belongs to cluster %s, %s to cluster %s", self.id.NodeID, a, peer.id.NodeID, b)
	}
	sameCluster := self.id.ClusterID != "" && self.id.ClusterID == peer.id.ClusterID
	if a, b := self.clusterName, peer.clusterName; a != "" && b != "" && a != b && !sameCluster {
		return refusal(RefusedOtherCluster, "%s and %s have different values of --cluster-name: %q and %q", self.id.NodeID, peer.id.NodeID, a, b)
	}
	if !sameGossip(self.checks, peer.checks) {
		if len(self.checks) == 0 || len(peer.checks) == 0 {
			return refusal(RefusedGossipKey, "one of %s and %s has a gossip key, the other has none", self.id.NodeID, peer.id.NodeID)
		}
		return refusal(RefusedGossipKey, "%s and %s have different gossip keys", self.id.NodeID, peer.id.NodeID)
	}
	if peer.id.NodeID == self.id.NodeID && peer.id.Nonce != self.id.Nonce {
		why := "one of the data directories is a copy"
		if self.id.ClusterID != peer.id.ClusterID {
			why = "the process that has no cluster yet needs another node ID"
		}
		duplicate := refusal(RefusedSameBoot, "node ID %s is used by two processes: boot %d at %s and boot %d at %s: %s",
			self.id.NodeID, self.id.Boot, self.id.Addr, peer.id.Boot, peer.id.Addr, why)
		duplicate.Known = self.id
		return duplicate
	}
	return nil
}
