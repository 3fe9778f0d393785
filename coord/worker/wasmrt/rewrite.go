package wasmrt

import (
	"encoding/binary"

	"github.com/miwnode/miwnode/coord/worker"
)

// rewrite returns the module that the engine compiles, with bounded tables and with
// checkpoints. s must be the shape of module. It refuses a module that would cost too much to
// compile.
func (s shape) rewrite(module []byte, cfg Config) ([]byte, error) {
	p := newInstrumenter(s.globals)
	code, err := s.codeSection(p, uint64(cfg.MaxModule))
	if err != nil {
		return nil, err
	}
	out := append(make([]byte, 0, len(module)), core...)
	var written [secDataCount + 1]bool
	write := func(id byte, content []byte) {
		out = append(binary.AppendUvarint(append(out, id), uint64(len(content))), content...)
		written[id] = true
	}
	for rest := (scan{rest: module[len(core):]}); len(rest.rest) > 0; {
		id, content := rest.byte(), rest.text()
		if id != secCustom && written[id] {
			return nil, worker.Errorf(worker.TypeInvalidModule, "invalid module: section %d is repeated or out of order", id)
		}
		if id > secGlobal && !written[secGlobal] {
			write(secGlobal, p.globalSection([]byte{0}))
		}
		switch id {
		case secTable:
			content = s.tableSection(uint64(cfg.MemoryLimit) / entrySize)
		case secGlobal:
			content = p.globalSection(content)
		case secCode:
			content = code
		}
		write(id, content)
	}
	return out, nil
}

// codeSection returns the content of the code section with checkpoints and without remainders.
func (s shape) codeSection(p *instrumenter, maxModule uint64) ([]byte, error) {
	// A larger MaxModule raises the limits on compilation. A smaller one does not lower them.
	scale := min(max(maxModule, defaultMaxModule), maxMemory)
	section := binary.AppendUvarint(nil, uint64(len(s.bodies)))
	values := uint64(0)
	for i, body := range s.bodies {
		index := s.importedFunctions + uint64(i)
		locals, code, err := expandRemainders(uint64(s.functionType(index).params), body.locals, body.code)
		if err == nil {
			code, err = p.instrument(code)
		}
		if err != nil {
			return nil, worker.Errorf(worker.TypeInvalidModule, "invalid module: function %d: %w", index, err)
		}
		cost := s.compileCost(index, code)
		if limit := scale * compileMemoryFactor; cost.memory > limit {
			return nil, worker.Errorf(worker.TypeTooLarge, "function %d is too complex to compile (estimated cost %d MiB, limit %d MiB): build the module with optimization, or split the function",
				index, cost.memory>>20, limit>>20)
		}
		if values += cost.values; values > scale {
			return nil, worker.Errorf(worker.TypeTooLarge, "module has more than %d instructions and arguments to compile: build it with optimization, or split it", scale)
		}
		section = binary.AppendUvarint(section, uint64(len(locals)+len(code)))
		section = append(append(section, locals...), code...)
	}
	return section, nil
}
