package transport

import (
	"encoding/binary"

	"github.com/hashicorp/memberlist"
)

// Values of memberlist's wire format, which it does not export.
const (
	unpaddedEncryption = 1 // the first byte of an encrypted packet; 0 is an older format with padding

	compoundMessage   = 7  // a count, that many 16-bit lengths, and the messages
	compressedMessage = 9  // never sent, because compression is off
	checksumMessage   = 12 // a 32-bit checksum, and a message
)

// acceptsPacket reports whether a packet may be passed to memberlist. It refuses the formats that no
// node sends and that memberlist does not read safely; see "Gossip packets" in DESIGN.md. Memberlist
// rejects and logs other malformed packets itself.
func acceptsPacket(packet []byte, encrypted bool) bool {
	body, _, err := memberlist.RemoveLabelHeaderFromPacket(packet)
	if err != nil || len(body) == 0 {
		return true
	}
	if encrypted {
		return body[0] == unpaddedEncryption
	}
	const checksumHeader = 1 + 4
	if body[0] == checksumMessage && len(body) >= checksumHeader {
		body = body[checksumHeader:]
	}
	if len(body) > 0 && body[0] == compoundMessage {
		return hasOnlySimpleParts(body[1:])
	}
	return isSimple(body)
}

// isSimple reports whether a message contains no other messages.
func isSimple(message []byte) bool {
	return len(message) == 0 || message[0] != compoundMessage && message[0] != compressedMessage
}

// hasOnlySimpleParts reports whether the body of a compound message is complete, and all its parts are simple.
func hasOnlySimpleParts(body []byte) bool {
	if len(body) == 0 {
		return false
	}
	headerSize := 1 + 2*int(body[0])
	if len(body) < headerSize {
		return false
	}
	parts := body[headerSize:]
	for at := 1; at < headerSize; at += 2 {
		size := int(binary.BigEndian.Uint16(body[at:]))
		if size > len(parts) || !isSimple(parts[:size]) {
			return false
		}
		parts = parts[size:]
	}
	return true
}
