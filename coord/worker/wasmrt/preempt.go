package wasmrt

import (
	"encoding/binary"
	"slices"
)

// The Go runtime cannot preempt the engine's machine code, and the garbage collector stops
// the whole process while it waits. The engine returns to Go, and checks its context, only at
// the head of a loop. This file adds checkpoints wherever else a module can spend time: each
// subtracts from a budget, and enters an empty loop when the budget is spent.

const (
	// budget is the work between two returns to Go, in bytes of code executed.
	budget = 1 << 18
	// bulkShift converts the length of a bulk memory or table instruction to work.
	bulkShift = 2
)

// instrumenter adds checkpoints to the functions of one module.
type instrumenter struct {
	// The added globals follow the module's own, so no index changes.
	remaining uint64            // global: what is left of the budget
	length    uint64            // global: the operand of a bulk instruction
	refs      map[uint64]uint64 // the global that holds a reference to a function
	globals   [][]byte          // definitions of all added globals
}

func newInstrumenter(globals uint64) *instrumenter {
	counter := []byte{typeI32, 1, opI32Const, 0, opEnd}
	return &instrumenter{remaining: globals, length: globals + 1, refs: map[uint64]uint64{}, globals: [][]byte{counter, counter}}
}

// instrument returns the instructions of a function with checkpoints.
//
// Without a loop a function executes each instruction at most once, so its size is charged on
// entry. It is charged again at each exit that follows a call, because a deep stack can unwind
// for a long time without entering any function.
func (p *instrumenter) instrument(code []byte) ([]byte, error) {
	const callOverhead = 16
	checkpoint := p.checkpoint(appendConst(nil, uint64(len(code))+callOverhead))
	out := append(make([]byte, 0, len(code)+2*len(checkpoint)), checkpoint...)
	depth, called := uint64(0), false
	s := scan{rest: code}
	for len(s.rest) > 0 {
		from := s.rest
		in := s.instruction()
		exits := in.op == opReturn || slices.Contains(in.labels, depth)
		switch in.op {
		case opBlock, opLoop, opIf:
			depth++
		case opEnd:
			exits = depth == 0
			depth--
		case opCall, opCallIndirect:
			called = true
		case opMemoryInit, opMemoryCopy, opMemoryFill, opTableInit, opTableCopy, opTableFill:
			length := appendIndexed(nil, opGlobalGet, p.length)
			out = append(appendIndexed(out, opGlobalSet, p.length), length...)
			out = append(out, p.checkpoint(append(length, opI32Const, bulkShift, opI32ShrU))...)
		case opGlobalGet, opGlobalSet:
			if in.index >= p.remaining {
				s.fail("it uses global %d, which it does not define", in.index)
			}
		case opRefFunc:
			out = appendIndexed(out, opGlobalGet, p.ref(in.index))
			continue
		}
		if exits && called {
			out = append(out, checkpoint...)
		}
		out = append(out, from[:len(from)-len(s.rest)]...)
	}
	return out, s.err
}

// checkpoint returns code that charges what the instructions in work compute. It leaves the
// operand stack unchanged.
func (p *instrumenter) checkpoint(work []byte) []byte {
	get, set := appendIndexed(nil, opGlobalGet, p.remaining), appendIndexed(nil, opGlobalSet, p.remaining)
	return slices.Concat(
		get, work, []byte{opI32Sub}, set,
		get, []byte{opI32Const, 0, opI32LtS, opIf, emptyBlock},
		appendConst(nil, budget), set, []byte{opLoop, emptyBlock, opEnd},
		[]byte{opEnd},
	)
}

// ref returns the global that replaces ref.func for a function. The engine allocates each time
// it executes ref.func and frees nothing until the run ends, outside the memory limit.
func (p *instrumenter) ref(function uint64) uint64 {
	if _, ok := p.refs[function]; !ok {
		p.refs[function] = p.remaining + uint64(len(p.globals))
		p.globals = append(p.globals, append(appendIndexed([]byte{typeFuncref, 0}, opRefFunc, function), opEnd))
	}
	return p.refs[function]
}

// globalSection returns the content of a global section followed by the added globals.
func (p *instrumenter) globalSection(content []byte) []byte {
	s := scan{rest: content}
	count := binary.AppendUvarint(nil, s.u32()+uint64(len(p.globals)))
	return slices.Concat(count, s.rest, slices.Concat(p.globals...))
}
