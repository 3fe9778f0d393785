package route

import (
	"runtime"
	"sync"
	"sync/atomic"
	"unsafe"
	"weak"

	"github.com/miwnode/miwnode/fsm"
)

// Route and Owner are given a key and not the ID, and the text that KeyFor returns must not change. So
// each call of KeyFor returns a new copy of the key, and this file finds the ID by the copy's address.
// Copies are made in blocks, because a weak pointer for each would cost as much as routing a request.

const (
	blockBytes = fsm.MaxKeyBytes
	cellBytes  = blockBytes / 32 // keyBlock.routed has a bit for each cell
)

// keyBlock holds copies of keys, each from the start of a cell. It lives as long as any of them.
type keyBlock struct {
	under  string // the name of the Keys
	text   [blockBytes]byte
	ids    [blockBytes / cellBytes]uint64
	sizes  [blockBytes / cellBytes]uint16
	routed atomic.Uint32
	used   int // number of cells
}

var liveBlocks sync.Map // address / blockBytes → weak.Pointer[keyBlock]

func addressOf(b *byte) uintptr { return uintptr(unsafe.Pointer(b)) }

func newKeyBlock(under string) *keyBlock {
	b := &keyBlock{under: under}
	e := blockEntry{addressOf(&b.text[0]) / blockBytes, weak.Make(b)}
	liveBlocks.Store(e.index, e.ref)
	blockSweeper.add(e)
	return b
}

// blockEntry is an entry of liveBlocks.
type blockEntry struct {
	index uintptr
	ref   weak.Pointer[keyBlock]
}

// sweeper removes the entries of collected blocks from liveBlocks. Each caller that adds an entry checks
// up to two others, because a runtime cleanup or any other single goroutine falls behind on a busy CPU.
type sweeper struct {
	mu     sync.Mutex
	queue  []blockEntry
	checks int // that are due
}

// liveCheckCost is how many checks a live block counts for. It keeps those checks rare, because
// reading a weak pointer during a collection makes its block survive that collection.
const liveCheckCost = 8

var blockSweeper sweeper

func (s *sweeper) add(e blockEntry) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.queue = append(s.queue, e)
	for s.checks += 2; s.checks > 0 && len(s.queue) > 0; s.queue = s.queue[1:] {
		if oldest := s.queue[0]; oldest.ref.Value() == nil {
			liveBlocks.CompareAndDelete(oldest.index, oldest.ref)
			s.checks--
		} else {
			s.queue = append(s.queue, oldest)
			s.checks -= liveCheckCost
		}
	}
}

// withOrigin returns a copy of the lease key to which k maps id. originOf finds id again.
func (k *Keys) withOrigin(key string, id uint64) string {
	b, _ := k.openBlocks.Get().(*keyBlock)
	if b == nil || b.used*cellBytes+len(key) > blockBytes {
		b = newKeyBlock(k.name)
	}
	defer k.openBlocks.Put(b)
	text := b.text[b.used*cellBytes:]
	b.ids[b.used], b.sizes[b.used] = id, uint16(len(key))
	b.used += (len(key) + cellBytes - 1) / cellBytes
	return unsafe.String(&text[0], copy(text, key))
}

// origin identifies a call of withOrigin.
type origin struct {
	block *keyBlock
	cell  uintptr
}

// originOf returns the call that has returned key, or false if key is any other string.
func originOf(key string) (origin, bool) {
	addr := addressOf(unsafe.StringData(key))
	defer runtime.KeepAlive(key)
	for _, index := range []uintptr{addr / blockBytes, addr/blockBytes - 1} {
		ref, ok := liveBlocks.Load(index)
		if !ok {
			continue
		}
		if b := ref.(weak.Pointer[keyBlock]).Value(); b != nil {
			if offset := addr - addressOf(&b.text[0]); offset < blockBytes {
				return origin{b, offset / cellBytes}, offset%cellBytes == 0 && int(b.sizes[offset/cellBytes]) == len(key)
			}
		}
	}
	return origin{}, false
}

func (o origin) mapping(key string) mapping {
	return mapping{Key: key, ID: o.block.ids[o.cell], HasID: true, under: o.block.under}
}

// markRouted records that a request has used the key, and reports whether it is the first.
func (o origin) markRouted() (first bool) { return o.block.routed.Or(1<<o.cell)&(1<<o.cell) == 0 }

func (o origin) unmarkRouted() { o.block.routed.And(^uint32(1 << o.cell)) }
