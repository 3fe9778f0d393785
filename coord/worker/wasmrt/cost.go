package wasmrt

import "math"

// The engine cannot be interrupted while it compiles a function, and its time and memory are
// quadratic in several ways: a function of 100 kB can take all the memory of a host. This file
// estimates the cost beforehand.

// compileMemoryFactor times Config.MaxModule is the limit on the estimate for one function.
const compileMemoryFactor = 32

// Approximate bytes that the compiler needs, measured with the modules of TestLoad_CompileCost.
const (
	bytesPerValue  = 300  // instruction, argument or result
	bytesPerCheck  = 3000 // call, or instruction that can trap
	bytesPerBlock  = 1500 // basic block
	bytesPerLocal  = 40   // in each basic block, for a local that is live across blocks
	bytesPerCached = 24   // in each basic block, for a value on the stack or a checked address
)

// Passes that take time but little memory are charged one byte for about 30 ns.
const (
	blockPairsPerByte = 8
	stepsPerByte      = 3 // of a search for the definition of a local
)

// compileCost is the estimate for one function.
type compileCost struct {
	memory uint64 // bytes, while it is compiled
	values uint64 // proportional to its machine code
}

// controlFrame is an open block, loop, if or function body.
type controlFrame struct {
	arity
	loop      bool
	height    int64 // of the operand stack below it
	addresses int64 // checked on every path to its end so far
	branches  int   // to its end
	chain     int64 // at the last of them
}

// estimator follows the instructions of one function.
type estimator struct {
	shape     *shape
	frames    []controlFrame
	height    int64            // upper bound of the operand stack
	addresses int64            // memory accesses on every path to this instruction
	setIn     map[uint64]int64 // by local: the basic block that last set it
	live      map[uint64]bool  // locals read in another block than that
	// The search for the definition of a local walks back through the blocks that have one
	// predecessor, and is repeated for each enclosing loop.
	chain, loops         int64
	steps, stepsPerLocal int64
	unreachable          bool

	values, reloads, checks, blocks, cached int64
}

// compileCost estimates the cost of a function with that code, which need not be valid.
func (s shape) compileCost(function uint64, code []byte) compileCost {
	own := s.functionType(function)
	e := estimator{
		shape: &s, frames: []controlFrame{{arity: own}}, setIn: map[uint64]int64{}, live: map[uint64]bool{},
		values: own.params, blocks: 1,
	}
	for r := (scan{rest: code}); len(r.rest) > 0 && len(e.frames) > 0; {
		e.step(r.instruction())
	}
	memory := (e.values+e.reloads)*bytesPerValue + e.checks*bytesPerCheck + e.cached*bytesPerCached +
		e.blocks*(bytesPerBlock+int64(len(e.live))*bytesPerLocal+e.blocks/blockPairsPerByte) +
		(e.steps+min(e.stepsPerLocal, 1<<40)*int64(len(e.live)))/stepsPerByte
	return compileCost{memory: uint64(memory), values: uint64(e.values)}
}

func (e *estimator) step(in instruction) {
	e.values++
	e.steps += e.chain
	e.height = max(0, e.height+in.stackEffect())
	switch in.op {
	case opBlock, opLoop, opIf:
		e.open(in)
	case opElse:
		f := e.branch(0)
		e.height, e.addresses = f.height+f.params, f.addresses
		e.unreachable = false
	case opEnd:
		e.close()
	case opBr, opBrIf, opBrTable:
		for _, label := range in.labels {
			e.branch(label)
			if in.op != opBr {
				e.addBlocks(1)
			}
		}
		e.chain++
		e.unreachable = e.unreachable || in.op != opBrIf
	case opReturn, opUnreachable:
		e.values += e.frames[0].results
		e.unreachable = true
	case opCall:
		e.call(e.shape.functionType(in.index))
	case opCallIndirect:
		e.checks += 3
		e.call(e.shape.typeAt(in.index))
	case opLocalSet, opLocalTee:
		e.setIn[in.index] = e.blocks
	case opLocalGet:
		if e.setIn[in.index] != e.blocks {
			e.live[in.index] = true
		}
	case opMemoryFill, opTableFill:
		e.addBlocks(3)
	}
	if in.accessesMemory {
		e.addresses++
	}
	if in.canTrap() {
		e.checks++
	}
}

func (e *estimator) open(in instruction) {
	t := e.shape.typeAt(in.index)
	if in.index == oneResult {
		t.results = 1
	}
	f := controlFrame{arity: t, loop: in.op == opLoop, height: max(0, e.height-t.params), addresses: math.MaxInt32}
	switch in.op {
	case opLoop:
		e.loops++
		e.stepsPerLocal += e.loops * e.loops / 4
		e.addBlocks(1)
	case opIf:
		e.chain++
		f.addresses, f.branches, f.chain = e.addresses, 1, e.chain
		e.addBlocks(2)
	}
	e.frames = append(e.frames, f)
}

func (e *estimator) close() {
	f := e.branch(0)
	e.frames = e.frames[:len(e.frames)-1]
	e.height, e.addresses = f.height+f.results, min(e.addresses, f.addresses)
	e.unreachable = false
	e.addBlocks(1)
	switch {
	case f.loop:
		e.loops--
		e.chain++
	case f.branches == 1:
		e.chain = f.chain + 1
	default:
		e.chain = 0
	}
}

// branch records a branch to a label and returns its target.
func (e *estimator) branch(label uint64) controlFrame {
	last := uint64(len(e.frames) - 1)
	f := &e.frames[last-min(label, last)]
	e.values += f.params + f.results
	e.stepsPerLocal += e.chain
	if !f.loop && !e.unreachable {
		f.branches++
		f.chain = e.chain
		f.addresses = min(f.addresses, e.addresses)
	}
	return *f
}

func (e *estimator) call(t arity) {
	e.values += t.params + t.results
	e.checks++
	e.reloads += e.shape.mutableGlobals
	e.height = max(0, e.height-t.params) + t.results
}

func (e *estimator) addBlocks(n int64) {
	e.blocks += n
	e.cached += n * (e.height + e.addresses)
}
