// Package workerid derives the IDs of declared workers.
package workerid

import (
	"crypto/sha256"
	"encoding/base32"
	"strings"
)

// Declared returns the ID of the declared worker with the given name. The state machine and the
// replicas of all releases must agree on it.
func Declared(name string) string {
	sum := sha256.Sum256([]byte("declared worker " + name))
	return "w" + strings.ToLower(base32.StdEncoding.WithPadding(base32.NoPadding).EncodeToString(sum[:16]))
}
