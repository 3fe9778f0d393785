package raftsupervisor

import (
	"bytes"
	"errors"
	"testing"

	"github.com/hashicorp/raft"
)

func TestLogCache_ReadersShareLargeEntries(t *testing.T) {
	disk := raft.NewInmemStore()
	c := &logCache{LogStore: disk}
	read := func(content byte) []byte {
		var log raft.Log
		if err := errors.Join(disk.StoreLog(&raft.Log{Index: 1, Data: bytes.Repeat([]byte{content}, 1<<20)}), c.GetLog(1, &log)); err != nil {
			t.Fatal(err)
		}
		return log.Data
	}
	first, second, overwritten := read(1), read(1), read(2)
	if &first[0] != &second[0] {
		t.Error("each reader has its own copy")
	}
	if overwritten[0] != 2 {
		t.Error("got the data of the former entry")
	}
}

func TestLogCache(t *testing.T) {
	for size, want := range map[int]int{1: 512, 4 << 20: 8} {
		c, data := &logCache{LogStore: raft.NewInmemStore()}, make([]byte, size)
		store := func(index, term uint64) {
			if err := c.StoreLog(&raft.Log{Index: index, Term: term, Data: data}); err != nil {
				t.Fatal(err)
			}
		}
		check := func(index, term uint64) {
			var log raft.Log
			if err := c.GetLog(index, &log); err != nil || log.Index != index || log.Term != term {
				t.Fatalf("entry %d of term %d: got %d of term %d, %v", index, term, log.Index, log.Term, err)
			}
		}
		for i := range uint64(600) {
			store(i+1, 1)
		}
		if len(c.entries) != want {
			t.Errorf("%d entries of %d bytes are cached, want %d", len(c.entries), size, want)
		}
		for i := range uint64(600) {
			check(i+1, 1)
		}
		store(599, 2)
		check(599, 2)
		store(700, 2) // after a snapshot
		check(700, 2)
		if err := c.DeleteRange(700, 700); err != nil {
			t.Fatal(err)
		}
		if err := c.GetLog(700, &raft.Log{}); !errors.Is(err, raft.ErrLogNotFound) {
			t.Errorf("a deleted entry: %v", err)
		}
	}
}
