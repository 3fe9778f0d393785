package node

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/memberlist"

	"github.com/miwnode/miwnode/internal/platform/sockowner"
)

// A keyless node either checks the user of its peers, in its guard too, or warns.
func TestAccess_CheckedOrWarned(t *testing.T) {
	if !sockowner.Supported {
		t.Skip("needs Linux")
	}
	for _, c := range []struct {
		cfg     Config
		warning string
	}{
		{Config{SameUser: true}, ""},
		{Config{SameUser: true, Bind: "localhost:0", GossipKey: make([]byte, 32)}, ""},
		{Config{}, "--api off"},
		{Config{GossipKey: make([]byte, 32)}, "--api off"},
		{Config{SameUser: true, Insecure: true}, "--insecure"},
		{Config{SameUser: true, Advertise: "proxy.invalid:7400"}, "not loopback"},
	} {
		c.cfg.DataDir = t.TempDir()
		n, err := New(c.cfg)
		if err != nil {
			t.Fatal(err)
		}
		got, checked := strings.Join(n.accessWarnings(), "\n"), c.warning == ""
		if !strings.Contains(got, c.warning) || (got == "") != checked || n.guard.rpc().SameUser != checked {
			t.Errorf("%+v: warning %q, guard checks: %v; want warning %q", c.cfg, got, n.guard.rpc().SameUser, c.warning)
		}
		n.dataDir.Release()
	}
}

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
