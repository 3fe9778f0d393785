package raftstore

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

// A truncated, empty or garbage file is rejected before bolt maps it. Access to a missing page
// would kill the process with SIGBUS.
func TestStore_RejectsTruncatedFile(t *testing.T) {
	f := &datadir.Dir{Root: t.TempDir()}
	path := f.Path(datadir.RaftFile)
	s, err := Open(f, false, &failpoint.Hooks{}, func(error) {})
	if err != nil {
		t.Fatal(err)
	}
	for i := uint64(1); i < 200; i++ {
		if err := s.StoreLog(&raft.Log{Index: i, Term: 1, Data: make([]byte, 4096)}); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := checkBolt(path); err != nil {
		t.Fatalf("valid file: %v", err)
	}
	for _, size := range []int{0, 100, 4096, 8192, 16384, 100_000, 400_000} {
		if err := os.WriteFile(path, whole[:size], 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := Open(f, true, &failpoint.Hooks{}, func(error) {}); !errors.Is(err, datadir.ErrDamaged) {
			t.Errorf("truncated to %d bytes: %v", size, err)
		}
	}
	if err := os.WriteFile(path, []byte(strings.Repeat("garbage ", 10000)), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(f, true, &failpoint.Hooks{}, func(error) {}); !errors.Is(err, datadir.ErrDamaged) {
		t.Errorf("garbage: %v", err)
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(f, true, &failpoint.Hooks{}, func(error) {}); !errors.Is(err, datadir.ErrDamaged) {
		t.Errorf("missing though the node has state: %v", err)
	}
}
