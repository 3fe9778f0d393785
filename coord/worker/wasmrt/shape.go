package wasmrt

import (
	"errors"
	"fmt"
)

// The engine allocates for every count that a module declares before it reads the items, and a
// failed allocation kills the process. This file therefore scans a module before the engine
// sees it, and checks that every declared item is present. Function code is read later, by
// rewrite.

// Limits on modules. All but maxItems are the limits that browsers have agreed on
// (https://webassembly.github.io/spec/js-api/#limits).
const (
	maxLocals = 50_000    // per function
	maxTypes  = 1_000     // parameters, or results, per function
	maxBody   = 7_654_321 // bytes per function
	// maxItems limits the total number of types, imports, functions, tables, globals, exports,
	// segments, elements and names. Browsers allow this many of most of these kinds
	// separately.
	maxItems = 1_000_000
)

// shape is the information about a module that the limits and rewrite need.
type shape struct {
	tables            []table // tables that the module defines, in order
	types             []arity
	functions         []uint64 // the type of each, imported ones first
	importedFunctions uint64
	bodies            []functionBody
	globals           uint64 // including imported ones
	mutableGlobals    int64
}

// arity is the number of parameters and results of a type.
type arity struct{ params, results int64 }

// functionBody is the encoded local declarations and instructions of a function.
type functionBody struct{ locals, code []byte }

// typeAt returns the arity of a type, or zero if there is no such type.
func (s shape) typeAt(index uint64) arity {
	if index >= uint64(len(s.types)) {
		return arity{}
	}
	return s.types[index]
}

// functionType returns the arity of a function, or zero if there is no such function.
func (s shape) functionType(index uint64) arity {
	if index >= uint64(len(s.functions)) {
		return arity{}
	}
	return s.typeAt(s.functions[index])
}

// shapeOf scans a module and checks that every item it declares is present.
func shapeOf(module []byte) (shape, error) {
	s := scan{rest: module[min(len(module), len(core)):], itemsLeft: maxItems, locals: max(maxLocals, uint64(len(module)))}
	for len(s.rest) > 0 && s.err == nil {
		id := s.byte()
		section := s.part(s.u32())
		section.section(id)
		s.rejoin(section)
	}
	return s.shape, s.err
}

// scan reads a module or a part of one. It stops reading after an error.
type scan struct {
	rest      []byte
	err       error
	itemsLeft uint64 // remaining allowance of items
	locals    uint64 // remaining allowance of locals
	shape     shape
}

var errTruncated = errors.New("unexpected end of data")

func (s *scan) fail(format string, args ...any) {
	if s.err == nil {
		s.err = fmt.Errorf(format, args...)
	}
	s.rest = nil
}

func (s *scan) bytes(n uint64) []byte {
	if n > uint64(len(s.rest)) {
		s.fail("%w", errTruncated)
		return nil
	}
	b := s.rest[:n]
	s.rest = s.rest[n:]
	return b
}

func (s *scan) byte() byte {
	if b := s.bytes(1); len(b) == 1 {
		return b[0]
	}
	return 0
}

// number reads a LEB128 number of limited length in bytes. The result is meaningful only if
// the number is unsigned.
func (s *scan) number(maxBytes int) (v uint64) {
	for i := range maxBytes {
		b := s.byte()
		v |= uint64(b&0x7f) << (7 * i)
		if b < 0x80 {
			return v
		}
	}
	s.fail("unterminated number")
	return 0
}

func (s *scan) u32() uint64 {
	v := s.number(5)
	if v > 1<<32-1 {
		s.fail("number is too large")
		return 0
	}
	return v
}

// part returns a scan of the next n bytes. Pass it to rejoin to merge its results.
func (s *scan) part(n uint64) *scan {
	p := *s
	p.rest = s.bytes(n)
	p.err = s.err
	return &p
}

func (s *scan) rejoin(p *scan) {
	if len(p.rest) > 0 {
		p.fail("%d unexpected trailing bytes", len(p.rest))
	}
	s.itemsLeft, s.locals, s.shape = p.itemsLeft, p.locals, p.shape
	if p.err != nil {
		s.fail("%w", p.err)
	}
}

// each reads a vector: a count, then that many items.
func (s *scan) each(what string, read func()) {
	n := s.u32()
	if n > uint64(len(s.rest)) {
		s.fail("cannot fit %d %s in %d bytes", n, what, len(s.rest))
		return
	}
	if n > s.itemsLeft {
		s.fail("more than %d types, functions, elements and other items", maxItems)
		return
	}
	s.itemsLeft -= n
	for ; n > 0 && s.err == nil; n-- {
		read()
	}
}

// Section IDs.
const (
	secCustom    = 0
	secType      = 1
	secImport    = 2
	secFunction  = 3
	secTable     = 4
	secMemory    = 5
	secGlobal    = 6
	secExport    = 7
	secStart     = 8
	secElement   = 9
	secCode      = 10
	secData      = 11
	secDataCount = 12
)

func (s *scan) section(id byte) {
	switch id {
	case secCustom:
		if string(s.text()) == "name" {
			s.names()
		}
		s.rest = nil
	case secType:
		s.each("types", s.function)
	case secImport:
		s.each("imports", s.imported)
	case secFunction:
		s.each("functions", func() { s.shape.functions = append(s.shape.functions, s.u32()) })
	case secTable:
		s.each("tables", func() { s.shape.tables = append(s.shape.tables, s.table()) })
	case secMemory:
		s.each("memories", func() { s.limits() })
	case secGlobal:
		s.each("globals", func() { s.global(); s.expression() })
	case secExport:
		s.each("exports", func() { s.text(); s.byte(); s.u32() })
	case secStart, secDataCount:
		s.u32()
	case secElement:
		s.each("element segments", s.elements)
	case secCode:
		s.each("bodies", s.body)
	case secData:
		s.each("data segments", s.data)
	default:
		s.fail("unknown section kind %d", id)
	}
}

// text reads a name or another length-prefixed byte string.
func (s *scan) text() []byte { return s.bytes(s.u32()) }

// value reads a value type.
func (s *scan) value() (t byte) {
	switch t = s.byte(); t {
	case 0x7f, 0x7e, 0x7d, 0x7c, 0x7b, 0x70, 0x6f: // i32, i64, f32, f64, v128, funcref, externref
	default:
		s.fail("unknown value type %#x", t)
	}
	return t
}

// function reads a function type.
func (s *scan) function() {
	if form := s.byte(); form != 0x60 {
		s.fail("unknown type form %#x", form)
	}
	var counts [2]int64
	for i := range counts {
		n := s.u32()
		counts[i] = int64(n)
		if n > maxTypes {
			s.fail("function takes or returns %d values, at most %d are allowed", n, maxTypes)
		}
		for ; n > 0 && s.err == nil; n-- {
			s.value()
		}
	}
	s.shape.types = append(s.shape.types, arity{counts[0], counts[1]})
}

func (s *scan) imported() {
	s.text()
	s.text()
	switch kind := s.byte(); kind {
	case 0:
		s.shape.functions = append(s.shape.functions, s.u32())
		s.shape.importedFunctions++
	case 1:
		s.table()
	case 2:
		s.limits()
	case 3:
		s.global()
	default:
		s.fail("unknown import kind %d", kind)
	}
}

// limits reads a minimum size and an optional maximum.
func (s *scan) limits() (flags byte, minimum, maximum uint64) {
	if flags = s.byte(); flags > 3 {
		s.fail("unknown limits kind %d", flags)
	}
	minimum, maximum = s.u32(), noMaximum
	if flags&1 != 0 {
		maximum = s.u32()
	}
	return flags, minimum, maximum
}

func (s *scan) table() (t table) {
	t.kind = s.value()
	t.flags, t.minimum, t.maximum = s.limits()
	return t
}

func (s *scan) global() {
	s.value()
	s.shape.globals++
	if s.byte() != 0 {
		s.shape.mutableGlobals++
	}
}

// expression reads a constant expression.
func (s *scan) expression() {
	for s.err == nil {
		switch op := s.byte(); op {
		case 0x0b: // end
			return
		case 0x41, 0x23, 0xd2: // i32.const, global.get, ref.func
			s.number(5)
		case 0x42: // i64.const
			s.number(10)
		case 0x43: // f32.const
			s.bytes(4)
		case 0x44: // f64.const
			s.bytes(8)
		case 0xd0: // ref.null
			s.value()
		case 0xfd: // v128.const
			if s.byte() != 0x0c {
				s.fail("expression is not constant")
			}
			s.bytes(16)
		default:
			s.fail("unknown instruction %#x in constant expression", op)
		}
	}
}

// elements reads an element segment, which has one of eight kinds.
func (s *scan) elements() {
	const passive, indexed, expressions = 1, 2, 4
	kind := s.u32()
	if kind > 7 {
		s.fail("unknown element segment kind %d", kind)
	}
	if kind&passive == 0 {
		if kind&indexed != 0 {
			s.u32()
		}
		s.expression()
	}
	switch {
	case kind&(passive|indexed) == 0:
	case kind&expressions != 0:
		s.value()
	default:
		s.byte()
	}
	if kind&expressions != 0 {
		s.each("elements", s.expression)
	} else {
		s.each("elements", func() { s.u32() })
	}
}

// body reads the local declarations of a function, and saves its code unread.
func (s *scan) body() {
	size := s.u32()
	if size > maxBody {
		s.fail("function has %d bytes, at most %d are allowed", size, maxBody)
	}
	f := s.part(size)
	whole, own := f.rest, uint64(0)
	for n := f.u32(); n > 0 && f.err == nil; n-- {
		own += f.u32()
		f.value()
		if own > maxLocals || own > f.locals {
			f.fail("function has %d locals or more; at most %d are allowed per function, and the total is limited by the module's size", own, maxLocals)
		}
	}
	f.locals -= min(own, f.locals)
	f.shape.bodies = append(f.shape.bodies, functionBody{whole[:len(whole)-len(f.rest)], f.rest})
	f.rest = nil
	s.rejoin(f)
}

func (s *scan) data() {
	switch kind := s.u32(); kind {
	case 0:
		s.expression()
	case 1:
	case 2:
		s.u32()
		s.expression()
	default:
		s.fail("unknown data segment kind %d", kind)
	}
	s.text()
}

// names reads the name section.
func (s *scan) names() {
	for len(s.rest) > 0 && s.err == nil {
		kind := s.byte()
		p := s.part(s.u32())
		switch kind {
		case 0: // module name
			p.text()
		case 1: // function names
			p.named()
		case 2: // local names, by function
			p.each("functions", func() { p.u32(); p.named() })
		default:
			p.rest = nil
		}
		s.rejoin(p)
	}
}

func (s *scan) named() { s.each("names", func() { s.u32(); s.text() }) }
