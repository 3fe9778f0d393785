package access

import (
	"bytes"
	"slices"
	"testing"

	"github.com/hashicorp/memberlist"
)

// memberlist reads the slice from GetKeys without a lock, so it must never change.
func TestSetKeys(t *testing.T) {
	ring, _ := memberlist.NewKeyring(nil, nil)
	for _, names := range []string{"a", "ab", "bac", "bc", "d", "dabc", "cd"} {
		var keys [][]byte
		for _, name := range []byte(names) {
			keys = append(keys, bytes.Repeat([]byte{name}, 32))
		}
		held := ring.GetKeys()
		before := slices.Clone(held)
		if err := setKeys(ring, keys); err != nil || !slices.EqualFunc(ring.GetKeys(), keys, bytes.Equal) {
			t.Fatalf("%s: got %q, %v", names, ring.GetKeys(), err)
		}
		if !slices.EqualFunc(held, before, bytes.Equal) {
			t.Errorf("%s: a reader's slice changed", names)
		}
	}
}
