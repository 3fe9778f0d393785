package artifact

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
)

// Scheme is the prefix of a source that names an artifact by its digest.
const Scheme = "sha256:"

// Digest is the SHA-256 of an artifact's content.
type Digest [sha256.Size]byte

// ParseDigest parses 64 hexadecimal digits, optionally preceded by [Scheme].
func ParseDigest(s string) (d Digest, err error) {
	digits := strings.TrimPrefix(s, Scheme)
	if len(digits) != hex.EncodedLen(len(d)) {
		return Digest{}, fmt.Errorf("digest %.80q has %d digits: want %d for a SHA-256", s, len(digits), hex.EncodedLen(len(d)))
	}
	if _, err := hex.Decode(d[:], []byte(digits)); err != nil {
		return Digest{}, fmt.Errorf("digest %q: want hexadecimal digits", s)
	}
	return d, nil
}

// String returns the digest as 64 hexadecimal digits.
func (d Digest) String() string { return hex.EncodeToString(d[:]) }
