// Package workerid formats the IDs of workers.
package workerid

import (
	"crypto/sha256"
	"encoding/base32"
	"strings"
)

var encoding = base32.StdEncoding.WithPadding(base32.NoPadding)

// Encode returns the worker ID that consists of b.
func Encode(b [16]byte) string { return "w" + strings.ToLower(encoding.EncodeToString(b[:])) }

// Declared returns the ID of the declared worker with the given name. The state machine and the
// replicas of all releases must agree on it.
func Declared(name string) string {
	sum := sha256.Sum256([]byte("declared worker " + name))
	return Encode([16]byte(sum[:16]))
}
