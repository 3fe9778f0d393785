package wasmrt

import "encoding/binary"

// The engine lets a table grow as far as its module says, and to 2³² entries where it
// says nothing. So each gets a largest size before the engine sees the module: growing
// one beyond that fails as growing it beyond its own would.

// entrySize is what the engine takes for an entry of a table.
const entrySize = 8

// noMaximum is the largest size of a table that has none of its own.
const noMaximum = 1<<32 - 1

// table is one that a module has.
type table struct {
	kind             byte // of its entries
	flags            byte // of its limits
	minimum, maximum uint64
}

// entries is how many its tables begin with.
func (s shape) entries() (n uint64) {
	for _, t := range s.tables {
		n += t.minimum
	}
	return n
}

// tableSection returns the content of the table section with such sizes that the tables
// never have more than most entries together. They begin with no more.
func (s shape) tableSection(limit uint64) []byte {
	const hasMaximum = 1
	growth := (limit - s.entries()) / uint64(max(1, len(s.tables))) // that one may get when it grows
	b := binary.AppendUvarint(nil, uint64(len(s.tables)))
	for _, t := range s.tables {
		b = append(b, t.kind, t.flags|hasMaximum)
		b = binary.AppendUvarint(b, t.minimum)
		b = binary.AppendUvarint(b, min(t.maximum, t.minimum+growth))
	}
	return b
}
