package wasmrt

import "encoding/binary"

// Opcodes. Those with a prefix have the prefix in their high byte.
const (
	opUnreachable  = 0x00
	opBlock        = 0x02
	opLoop         = 0x03
	opIf           = 0x04
	opElse         = 0x05
	opEnd          = 0x0b
	opBr           = 0x0c
	opBrIf         = 0x0d
	opBrTable      = 0x0e
	opReturn       = 0x0f
	opCall         = 0x10
	opCallIndirect = 0x11
	opDrop         = 0x1a
	opSelect       = 0x1b
	opSelectTyped  = 0x1c
	opLocalGet     = 0x20
	opLocalSet     = 0x21
	opLocalTee     = 0x22
	opGlobalGet    = 0x23
	opGlobalSet    = 0x24
	opTableGet     = 0x25
	opTableSet     = 0x26
	opMemorySize   = 0x3f
	opMemoryGrow   = 0x40
	opI32Const     = 0x41
	opI64Const     = 0x42
	opF32Const     = 0x43
	opF64Const     = 0x44
	opI32LtS       = 0x48
	opI32Sub       = 0x6b
	opI32ShrU      = 0x76
	opRefNull      = 0xd0
	opRefFunc      = 0xd2
	opMiscPrefix   = 0xfc
	opVectorPrefix = 0xfd

	opMemoryInit = 0xfc08
	opDataDrop   = 0xfc09
	opMemoryCopy = 0xfc0a
	opMemoryFill = 0xfc0b
	opTableInit  = 0xfc0c
	opElemDrop   = 0xfc0d
	opTableCopy  = 0xfc0e
	opTableGrow  = 0xfc0f
	opTableSize  = 0xfc10
	opTableFill  = 0xfc11
	opV128Const  = 0xfd0c
)

// Encodings of types.
const (
	emptyBlock  = 0x40
	typeFuncref = 0x70
	typeI64     = 0x7e
	typeI32     = 0x7f
)

// Type indexes of blocks that name no function type.
const (
	noResult = 1<<40 + iota
	oneResult
)

// instruction is one decoded instruction.
type instruction struct {
	op             uint64
	index          uint64   // its function, type, local or global
	labels         []uint64 // its branch targets
	accessesMemory bool     // it is a load or a store
}

// within reports whether the opcode is in a range, inclusive.
func (in instruction) within(first, last uint64) bool { return first <= in.op && in.op <= last }

// canTrap reports whether the instruction is compiled with a check of its operands.
func (in instruction) canTrap() bool {
	return in.accessesMemory || in.within(opTableGet, opTableSet) || in.within(opMemoryInit, opTableFill) ||
		in.within(0x6d, 0x70) || in.within(0x7f, 0x82) || in.within(0xa8, 0xb1) // division, truncation
}

// stackEffect is an upper bound on how much the instruction grows the operand stack, apart
// from the parameters and results of calls and blocks.
func (in instruction) stackEffect() int64 {
	switch in.op {
	case opLocalGet, opGlobalGet, opMemorySize, opTableSize, opRefNull, opRefFunc, opI32Const, opI64Const, opF32Const, opF64Const, opV128Const:
		return 1
	case opIf, opBrIf, opCallIndirect, opDrop, opLocalSet, opGlobalSet:
		return -1
	case opSelect, opSelectTyped:
		return -2
	case opMemoryCopy, opMemoryFill:
		return -3
	}
	switch {
	case in.within(0x36, 0x3e): // stores
		return -2
	case in.within(0x46, 0x4f), in.within(0x51, 0x66), // comparisons
		in.within(0x6a, 0x78), in.within(0x7c, 0x8a), in.within(0x92, 0x98), in.within(0xa0, 0xa6): // binary operators
		return -1
	}
	return 0
}

// instruction reads one instruction of WebAssembly 2.0. It must find the same boundaries as
// the engine, so it refuses all others, including tail calls, exceptions and atomics.
func (s *scan) instruction() instruction {
	in := instruction{op: uint64(s.byte())}
	if in.op == opMiscPrefix {
		in.op = opMiscPrefix<<8 + s.u32()
	}
	switch op := in.op; op {
	case 0x01, 0xd1, opUnreachable, opDrop, opSelect, opElse, opEnd, opReturn: // nop, ref.is_null
	case opBlock, opLoop, opIf:
		in.index = s.blockType()
	case opBr, opBrIf:
		in.labels = []uint64{s.u32()}
	case opBrTable:
		for n := s.u32() + 1; n > 0 && s.err == nil; n-- {
			in.labels = append(in.labels, s.u32())
		}
	case opCall, opLocalGet, opLocalSet, opLocalTee, opGlobalGet, opGlobalSet, opTableGet, opTableSet, opRefFunc,
		opMemorySize, opMemoryGrow, opDataDrop, opMemoryFill, opElemDrop, opTableGrow, opTableSize, opTableFill:
		in.index = s.u32()
	case opCallIndirect, opMemoryInit, opMemoryCopy, opTableInit, opTableCopy:
		in.index = s.u32()
		s.u32()
	case opSelectTyped:
		s.byte() // the number of types, which the engine requires to be 1
		s.value()
	case opRefNull:
		s.value()
	case opI32Const:
		s.number(5)
	case opI64Const:
		s.number(10)
	case opF32Const:
		s.bytes(4)
	case opF64Const:
		s.bytes(8)
	case opVectorPrefix:
		s.vectorInstruction(&in)
	default:
		switch {
		case in.within(0x28, 0x3e): // loads and stores
			s.memoryArgument(&in)
		case in.within(0x45, 0xc4), in.within(0xfc00, 0xfc07): // numeric
		default:
			s.fail("it uses instruction %#x, which is not in WebAssembly 2.0: build it without tail calls, exceptions and threads", op)
		}
	}
	return in
}

// vectorInstruction reads what follows the prefix. Like the engine, it takes one byte as the
// opcode: the second byte of a two-byte opcode is 0x01 and then reads as a nop.
func (s *scan) vectorInstruction(in *instruction) {
	op := s.byte()
	in.op = opVectorPrefix<<8 + uint64(op)
	switch {
	case op <= 0x0b, op == 0x5c, op == 0x5d: // loads and stores
		s.memoryArgument(in)
	case op == 0x0c, op == 0x0d: // const, shuffle
		s.bytes(16)
	case 0x15 <= op && op <= 0x22: // extract or replace a lane
		s.byte()
	case 0x54 <= op && op <= 0x5b: // load or store a lane
		s.memoryArgument(in)
		s.byte()
	}
}

// memoryArgument reads an alignment and an offset.
func (s *scan) memoryArgument(in *instruction) {
	in.accessesMemory = true
	s.u32()
	s.u32()
}

// blockType reads a signed number: a type index, or a negative one that encodes the result.
func (s *scan) blockType() uint64 {
	const sign = 0x40
	from := s.rest
	index := s.number(5)
	encoded := from[:len(from)-len(s.rest)]
	if s.err != nil || encoded[len(encoded)-1]&sign == 0 {
		return index
	}
	if encoded[0] == emptyBlock {
		return noResult
	}
	s.rest = from
	s.value()
	return oneResult
}

// appendIndexed appends an instruction that has one index.
func appendIndexed(code []byte, op byte, index uint64) []byte {
	return binary.AppendUvarint(append(code, op), index)
}

// appendConst appends an i32.const of n, which is less than 2³¹.
func appendConst(code []byte, n uint64) []byte {
	code = append(code, opI32Const)
	for ; n >= 0x40; n >>= 7 {
		code = append(code, byte(n)|0x80)
	}
	return append(code, byte(n))
}
