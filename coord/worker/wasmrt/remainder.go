package wasmrt

import (
	"encoding/binary"
	"slices"
)

// On arm64, wazero 1.12 computes a wrong remainder when it runs out of registers: it reloads
// the quotient from a stack slot that it has not written yet. This file replaces a % b with
// a - a/b*b. It does so on every architecture, so that all nodes accept the same modules.

// integerOps are the opcodes for one integer type.
type integerOps struct{ constant, notEqual, sub, mul, divS, divU, remS, remU byte }

// integerTypes has the opcodes for i32 and for i64.
var integerTypes = [...]integerOps{
	{constant: opI32Const, notEqual: 0x47, sub: opI32Sub, mul: 0x6c, divS: 0x6d, divU: 0x6e, remS: 0x6f, remU: 0x70},
	{constant: opI64Const, notEqual: 0x52, sub: 0x7d, mul: 0x7e, divS: 0x7f, divU: 0x80, remS: 0x81, remU: 0x82},
}

// expandRemainders returns the locals and the code of a function without remainder
// instructions. If there were any, it adds two locals of each integer type.
func expandRemainders(params uint64, locals, code []byte) (newLocals, newCode []byte, err error) {
	s := scan{rest: locals}
	groups := s.u32()
	declarations, declared := s.rest, params
	for range groups {
		declared += s.u32()
		s.value()
	}
	newCode = make([]byte, 0, len(code))
	for s.rest = code; len(s.rest) > 0; {
		from := s.rest
		in := s.instruction()
		encoded := from[:len(from)-len(s.rest)]
		if in.within(opLocalGet, opLocalTee) && in.index >= declared {
			s.fail("it uses local %d, which it does not declare", in.index)
		}
		for i, ops := range integerTypes {
			if in.within(uint64(ops.remS), uint64(ops.remU)) {
				encoded = ops.remainder(declared+2*uint64(i), in.op == uint64(ops.remS))
			}
		}
		newCode = append(newCode, encoded...)
	}
	if len(newCode) != len(code) {
		locals = slices.Concat(binary.AppendUvarint(nil, groups+2), declarations, []byte{2, typeI32, 2, typeI64})
	}
	return locals, newCode, s.err
}

// remainder returns code that computes a remainder. It overwrites local and the one after it.
func (ops integerOps) remainder(local uint64, signed bool) []byte {
	a, b := appendIndexed(nil, opLocalGet, local), appendIndexed(nil, opLocalGet, local+1)
	setB := appendIndexed(nil, opLocalSet, local+1)
	div := ops.divU
	if signed {
		// Dividing the smallest integer by -1 traps. A divisor of 1 gives the same remainder.
		const minusOne = 0x7f
		div = ops.divS
		setB = slices.Concat(setB, b, []byte{ops.constant, 1}, b, []byte{ops.constant, minusOne, ops.notEqual, opSelect}, setB)
	}
	return slices.Concat(setB, appendIndexed(nil, opLocalTee, local), a, b, []byte{div}, b, []byte{ops.mul, ops.sub})
}
