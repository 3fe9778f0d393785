package route

import (
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

func TestOrigin_LastsAsLongAsItsKey(t *testing.T) {
	keys := NewKeys("group", nil)
	var callers sync.WaitGroup
	for caller := range uint64(4) {
		callers.Go(func() {
			text := func(id uint64) string { return strings.Repeat(string(rune('a'+id%26)), 1+int(id%fsm.MaxKeyBytes)) }
			kept := map[uint64]string{}
			for n := range uint64(20_000) {
				id := caller<<32 + n
				if key := keys.withOrigin(text(id), id); n%7 == 0 {
					kept[id] = key
				}
				if n%4000 == 0 {
					runtime.GC() // later blocks reuse the addresses
				}
			}
			for id, key := range kept {
				if o, ok := originOf(key); key != text(id) || !ok || o.mapping(key).ID != id || !o.markRouted() || o.markRouted() {
					t.Errorf("the key %q of ID %d has a wrong origin (found: %v)", key, id, ok)
				}
				for _, other := range []string{strings.Clone(key), key[1:], key[:len(key)-1]} {
					if _, ok := originOf(other); ok {
						t.Errorf("%q, which was made from %q, has an origin", other, key)
					}
				}
			}
		})
	}
	callers.Wait()
}

// Ensures that the memory of dropped keys is freed, also after a burst, if only callers get any CPU time.
func TestOrigin_CallersRemoveCollectedBlocks(t *testing.T) {
	resume := make(chan struct{})
	defer close(resume)
	for range runtime.GOMAXPROCS(0) { // blocks every goroutine that runs cleanups
		runtime.AddCleanup(new(keyBlock), func(c chan struct{}) { <-c }, resume)
		runtime.GC()
	}
	keys, wholeBlock := NewKeys("group", nil), strings.Repeat("k", blockBytes)
	newKeys := func(n uint64) (made []string) {
		for id := range n {
			made = append(made, keys.withOrigin(wholeBlock, id))
		}
		return made
	}
	kept := newKeys(100)
	newKeys(20_000)
	for range 200 {
		runtime.GC()
		newKeys(1000)
	}
	entries := 0
	for range liveBlocks.Range {
		entries++
	}
	if queued := len(blockSweeper.queue); max(entries, queued) > 5000 {
		t.Errorf("%d blocks are registered and %d queued, although at most 1100 are live", entries, queued)
	}
	for id, key := range kept {
		if o, ok := originOf(key); !ok || o.mapping(key).ID != uint64(id) {
			t.Fatalf("the key of ID %d has lost its origin", id)
		}
	}
}
