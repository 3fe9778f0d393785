package route

import (
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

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
	for deadline, live := time.Now().Add(time.Minute), 1; live > 0; {
		if time.Now().After(deadline) {
			t.Fatalf("%d blocks are still registered", live)
		}
		runtime.GC()
		live = 0
		for range liveBlocks.Range {
			live++
		}
	}
}
