package transport

import (
	"errors"
	"fmt"
	"strings"
)

// ErrClosed is returned by calls on a Transport after Close has been called.
var ErrClosed = errors.New("transport is closed")

// ErrNotSent matches (with errors.Is) an error from Call if the request definitely did not
// reach a handler: the dial or the handshake failed, the context was done while the request
// was still queued locally, or the peer responded that it did not start the handler. If an
// error from Call matches neither ErrNotSent nor *RPCError, the outcome is unknown and the
// handler may have run.
var ErrNotSent = errors.New("request not sent")

// ErrTooLarge matches the error from a Call whose body does not fit into a frame. That error
// also matches ErrNotSent.
var ErrTooLarge = errors.New("message too large")

// ErrPeerSilent is the cause of a connection loss when the peer responded to neither calls nor
// pings.
var ErrPeerSilent = errors.New("peer is not responding")

// ErrConnLost matches the error from a Call whose connection closed after the request was
// written.
var ErrConnLost = errors.New("connection lost")

// Refusal is the reason why one end refused a new stream. The values are sent in the handshake
// and must never change.
type Refusal uint32

// Refusal reasons.
const (
	RefusedOtherCluster   Refusal = 1  // the two nodes belong to different clusters
	RefusedOlderBoot      Refusal = 2  // a newer boot of the same node has been seen
	RefusedSameBoot       Refusal = 3  // another process has the same node ID and boot: a copied data directory
	RefusedWrongNode      Refusal = 4  // the dialed address belongs to a different node than the dialer expected
	RefusedVersion        Refusal = 5  // the handshake version or stream kind is unknown
	RefusedWrongName      Refusal = 6  // the certificate does not name the node ID or the advertised host
	RefusedNotAdmitted    Refusal = 7  // Config.Admit returned an error
	RefusedNotServing     Refusal = 8  // the node is starting or stopping and does not serve this kind of stream
	RefusedBadHandshake   Refusal = 9  // the data received is not a valid handshake
	RefusedNeedsTLS       Refusal = 10 // a plaintext client connected to a TLS listener
	RefusedPlain          Refusal = 11 // a TLS client connected to a plaintext listener
	RefusedBadCertificate Refusal = 12 // the certificate is missing, expired or from another CA
	RefusedGossipKey      Refusal = 13 // the two ends have different gossip keys
	RefusedDuplicateID    Refusal = 14 // Config.Admit found another running process with the same node ID
	RefusedSecret         Refusal = 15 // one end does not accept the secret that the other uses
)

var refusalNames = map[Refusal]string{
	RefusedOtherCluster:   "other cluster",
	RefusedOlderBoot:      "older boot",
	RefusedSameBoot:       "same boot, other process",
	RefusedWrongNode:      "not this node",
	RefusedVersion:        "unknown version",
	RefusedWrongName:      "wrong name in certificate",
	RefusedNotAdmitted:    "not admitted",
	RefusedNotServing:     "not serving",
	RefusedBadHandshake:   "bad handshake",
	RefusedNeedsTLS:       "needs TLS",
	RefusedPlain:          "does not speak TLS",
	RefusedBadCertificate: "bad certificate",
	RefusedGossipKey:      "other gossip key",
	RefusedDuplicateID:    "duplicate node ID",
	RefusedSecret:         "wrong secret",
}

// String returns a short description of the refusal.
func (r Refusal) String() string {
	if s, ok := refusalNames[r]; ok {
		return s
	}
	return fmt.Sprintf("refusal %d", uint32(r))
}

// RefusedError is returned by Call, and by raft and gossip dials, when either end refuses the
// handshake. The request was not sent.
type RefusedError struct {
	Refusal  Refusal
	Reason   string   // details for humans
	Peer     Identity // may be incomplete
	PeerAddr string   // the address of the other end
	ByPeer   bool     // true if the peer refused this node, false if this node refused the peer
	// Known is the conflicting incarnation of the refused node, as far as it is known. It is
	// set for RefusedOlderBoot, RefusedSameBoot and RefusedDuplicateID.
	Known Identity
}

// Error describes which end refused and why.
func (e *RefusedError) Error() string {
	var b strings.Builder
	if e.ByPeer {
		b.WriteString("refused by ")
	} else {
		b.WriteString("refused ")
	}
	if e.Peer.NodeID != "" {
		fmt.Fprintf(&b, "node %s at ", e.Peer.NodeID)
	}
	if e.PeerAddr != "" {
		b.WriteString(e.PeerAddr)
	} else {
		b.WriteString("peer")
	}
	fmt.Fprintf(&b, ": %s", e.Refusal)
	if e.Reason != "" {
		fmt.Fprintf(&b, ": %s", e.Reason)
	}
	return b.String()
}

// Is makes every refusal match ErrNotSent.
func (e *RefusedError) Is(target error) bool { return target == ErrNotSent }

// RPCError codes that the transport itself returns. All other values belong to handlers. The
// values are sent to peers and must never change.
const (
	CodeUnknown    uint32 = 0xffff0001 // the handler returned an error without a code
	CodePanic      uint32 = 0xffff0002 // the handler panicked
	CodeBusy       uint32 = 0xffff0003 // too many concurrent calls on this connection; the handler did not run
	CodeNotServing uint32 = 0xffff0004 // no handler is set, or the transport is closing; the handler did not run
	CodeTooLarge   uint32 = 0xffff0005 // the handler's response does not fit into a frame
)

// RPCError is an error response from a peer. The outcome is definite: the handler ran and
// returned an error, except for CodeBusy and CodeNotServing, which match ErrNotSent.
type RPCError struct {
	Code    uint32
	Message string
	Detail  []byte
}

// Error returns the message.
func (e *RPCError) Error() string {
	if e.Message == "" {
		return fmt.Sprintf("remote error %d", e.Code)
	}
	return e.Message
}

// Is makes the error match ErrNotSent if the handler did not run.
func (e *RPCError) Is(target error) bool {
	return target == ErrNotSent && (e.Code == CodeBusy || e.Code == CodeNotServing)
}

// RPCCoder is implemented by handler errors that have their own code. They may also implement
// RPCDetailer.
type RPCCoder interface{ RPCCode() uint32 }

// RPCDetailer is implemented by handler errors that carry data beyond a code and a message.
type RPCDetailer interface{ RPCDetail() []byte }

// notSentError wraps an error so that it also matches ErrNotSent.
type notSentError struct{ err error }

func (e *notSentError) Error() string        { return e.err.Error() }
func (e *notSentError) Unwrap() error        { return e.err }
func (e *notSentError) Is(target error) bool { return target == ErrNotSent }

func notSent(err error) error {
	if err == nil || errors.Is(err, ErrNotSent) {
		return err
	}
	return &notSentError{err}
}
