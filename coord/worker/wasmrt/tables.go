package wasmrt

import "encoding/binary"

// The engine lets a table grow to its declared maximum, or to 2³² entries if it has none.
// Every table is therefore given a maximum before the engine sees the module. Growing beyond
// it fails just as it would beyond a declared maximum.

// entrySize is the engine's memory use per table entry, in bytes.
const entrySize = 8

// noMaximum is the maximum of a table that declares none.
const noMaximum = 1<<32 - 1

// table is a table that a module defines.
type table struct {
	kind             byte // element type
	flags            byte // flags of its limits
	minimum, maximum uint64
}

// entries returns the total initial size of the module's tables.
func (s shape) entries() (n uint64) {
	for _, t := range s.tables {
		n += t.minimum
	}
	return n
}

// tableSection returns the content of the table section, with maximums that keep the total
// number of entries within limit. The initial sizes must already be within it.
func (s shape) tableSection(limit uint64) []byte {
	const hasMaximum = 1
	growth := (limit - s.entries()) / uint64(max(1, len(s.tables))) // growth allowed per table
	b := binary.AppendUvarint(nil, uint64(len(s.tables)))
	for _, t := range s.tables {
		b = append(b, t.kind, t.flags|hasMaximum)
		b = binary.AppendUvarint(b, t.minimum)
		b = binary.AppendUvarint(b, min(t.maximum, t.minimum+growth))
	}
	return b
}
