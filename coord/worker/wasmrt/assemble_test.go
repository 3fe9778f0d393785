package wasmrt

import (
	"encoding/binary"
	"strings"
)

func uleb(n int) string { return string(binary.AppendUvarint(nil, uint64(n))) }

func vector(items ...string) string { return uleb(len(items)) + strings.Join(items, "") }

func prefixed(content string) string { return uleb(len(content)) + content }

func i32(n int) string { return string(appendConst(nil, uint64(n))) }

func call(function int) string { return "\x10" + uleb(function) }

// Type indexes of a testModule.
const (
	typeVoid  = iota // () → ()
	typeUnary        // (i32) → (i32)
	typeTwo          // (i32, i32) → (i32)
	typeFour         // (i32, i32, i32, i32) → (i32)
	typeWide         // () → (1000 × i32)
)

// Function indexes of a testModule. Its table starts with all functions, in order.
const (
	fdWrite = iota
	randomGet
	pollOneoff
	entry // the first function that the module defines, exported as _start
)

type testFunc struct {
	typ    int
	locals int // of type i32
	code   string
}

// testModule is a module with 64 MiB of memory, a table of a million entries and one
// passive data segment.
type testModule struct {
	funcs   []testFunc
	types   []string // after typeWide
	globals int      // mutable, of type i32
	start   bool     // entry is also the start function
	data    string
}

func (m testModule) assemble() []byte {
	section := func(id byte, items ...string) string { return string(id) + prefixed(vector(items...)) }
	signature := func(params, results int) string {
		return "\x60" + prefixed(strings.Repeat("\x7f", params)) + prefixed(strings.Repeat("\x7f", results))
	}
	wasi := func(name string, typ int) string {
		return prefixed("wasi_snapshot_preview1") + prefixed(name) + "\x00" + uleb(typ)
	}
	var types, bodies, elements []string
	for _, f := range m.funcs {
		types = append(types, uleb(f.typ))
		bodies = append(bodies, prefixed(vector(uleb(f.locals)+"\x7f")+f.code+"\x0b"))
	}
	for i := range entry + len(m.funcs) {
		elements = append(elements, uleb(i))
	}
	out := core +
		section(secType, append([]string{signature(0, 0), signature(1, 1), signature(2, 1), signature(4, 1), signature(0, 1000)}, m.types...)...) +
		section(secImport, wasi("fd_write", typeFour), wasi("random_get", typeTwo), wasi("poll_oneoff", typeFour)) +
		section(secFunction, types...) + section(secTable, "\x70\x00"+uleb(1<<20)) + section(secMemory, "\x00"+uleb(1024))
	if m.globals > 0 {
		out += "\x06" + prefixed(uleb(m.globals)+strings.Repeat("\x7f\x01\x41\x00\x0b", m.globals))
	}
	out += section(secExport, "\x06memory\x02\x00", "\x06_start\x00"+uleb(entry))
	if m.start {
		out += sec(secStart, uleb(entry))
	}
	return []byte(out + section(secElement, "\x00"+i32(0)+"\x0b"+vector(elements...)) + sec(secDataCount, "\x01") +
		section(secCode, bodies...) + section(secData, "\x01"+prefixed(m.data)))
}
