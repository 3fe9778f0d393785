package wasmrt

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"
	"github.com/tetratelabs/wazero/imports/wasi_snapshot_preview1"

	"github.com/miwnode/miwnode/coord/worker"
)

const (
	startName  = "_start"
	memoryName = "memory"
	pageSize   = 64 << 10

	// compilations limits concurrent compilations. Each can use twenty times the module's size
	// in memory.
	compilations = 2
	// maxIdle limits the total size in bytes of unused modules that stay compiled. The node
	// that validated a module often runs it next.
	maxIdle = 16 << 20
)

// Headers of a core module and of a component.
const (
	magic     = "\x00asm"
	core      = magic + "\x01\x00\x00\x00"
	component = magic + "\x0d\x00\x01\x00"
)

// module is compiled code, shared by all workers with that digest.
type module struct {
	digest string
	size   int64
	users  int // guarded by Runtime.mu

	lock     chan struct{}         // semaphore of one, held during compilation
	compiled wazero.CompiledModule // guarded by lock; nil until compiled
}

// acquireModule returns the module for code, and compiles it if necessary. The engine cannot be
// interrupted, so a compilation that outlasts ctx finishes in the background.
func (r *Runtime) acquireModule(ctx context.Context, code worker.Code) (*module, error) {
	r.mu.Lock()
	m := r.modules[code.SHA256()]
	if m == nil {
		m = &module{digest: code.SHA256(), size: code.Size(), lock: make(chan struct{}, 1)}
		r.modules[m.digest] = m
	}
	if m.users++; m.users == 1 {
		r.idle = slices.DeleteFunc(r.idle, func(other *module) bool { return other == m })
	}
	r.mu.Unlock()
	done := make(chan error)
	go func() {
		err := r.compile(ctx, m, code)
		select {
		case done <- err:
		case <-ctx.Done():
			_ = r.releaseModule(m) // the caller has returned
		}
	}()
	select {
	case err := <-done:
		if err != nil {
			return nil, errors.Join(err, r.releaseModule(m))
		}
		return m, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// releaseModule releases one use of a module. After the last use, a compiled module becomes
// idle.
func (r *Runtime) releaseModule(m *module) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if m.users--; m.users > 0 {
		return nil
	}
	if m.compiled == nil {
		delete(r.modules, m.digest)
		return nil
	}
	r.idle = append(r.idle, m)
	return r.evict()
}

// evict frees idle modules, least recently used first, until they fit in maxIdle. The caller
// holds r.mu.
func (r *Runtime) evict() (err error) {
	kept := int64(0)
	for _, m := range r.idle {
		kept += m.size
	}
	for ; kept > maxIdle; r.idle = r.idle[1:] {
		m := r.idle[0]
		kept -= m.size
		delete(r.modules, m.digest)
		err = errors.Join(err, m.compiled.Close(context.Background()))
	}
	return err
}

func (r *Runtime) compile(ctx context.Context, m *module, code worker.Code) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = worker.Errorf(worker.TypeLoadFailed, "the compiler crashed on this module (%v): build it with other optimization settings", v)
		}
	}()
	for _, sem := range []chan struct{}{m.lock, r.compileSlots} {
		select {
		case sem <- struct{}{}:
			defer func() { <-sem }()
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if m.compiled != nil {
			return nil
		}
	}
	if code.Size() > r.cfg.MaxModule {
		return worker.Errorf(worker.TypeTooLarge, "module has %d bytes, at most %d are allowed", code.Size(), r.cfg.MaxModule)
	}
	f, err := code.Open()
	if err != nil {
		return err
	}
	b, err := io.ReadAll(f)
	if err = errors.Join(err, f.Close()); err != nil {
		return worker.Errorf(worker.TypeLoadFailed, "read module: %w", err)
	}
	if err := checkHeader(b); err != nil {
		return err
	}
	info, err := shapeOf(b)
	maxEntries := uint64(r.cfg.MemoryLimit) / entrySize
	switch {
	case err != nil:
		return worker.Errorf(worker.TypeInvalidModule, "invalid module: %w", err)
	case info.entries() > maxEntries:
		return worker.Errorf(worker.TypeMemoryLimit, "module starts with tables of %d KiB, at most %d are allowed", info.entries()*entrySize>>10, r.cfg.MemoryLimit>>10)
	}
	if b, err = info.rewrite(b, r.cfg); err != nil {
		return err
	}
	// With experimental.WithCompilationWorkers, a panic could not be recovered.
	compiled, err := r.engine.CompileModule(ctx, b)
	if err != nil {
		return worker.Errorf(worker.TypeInvalidModule, "invalid module: %s", firstLine(err))
	}
	if err := r.checkModule(compiled); err != nil {
		return errors.Join(err, compiled.Close(ctx))
	}
	m.compiled = compiled
	return nil
}

// checkHeader checks that b starts like a core module. If not, the error describes what b
// appears to be.
func checkHeader(b []byte) error {
	switch head := string(b[:min(len(b), len(core))]); {
	case head == core:
		return nil
	case head == component:
		return worker.Errorf(worker.TypeInvalidModule, "code is a WebAssembly component, not a core module: build it for wasm32-wasip1")
	case strings.HasPrefix(head, magic):
		return worker.Errorf(worker.TypeInvalidModule, "module has an unknown version (%x) or is truncated", strings.TrimPrefix(head, magic))
	case strings.HasPrefix(head, "#!"), strings.HasPrefix(head, "\x7fELF"):
		return worker.Errorf(worker.TypeInvalidModule, "code is a command, not a WebAssembly module: use runtime exec")
	case bytes.HasPrefix(bytes.TrimSpace(b), []byte("(module")):
		return worker.Errorf(worker.TypeInvalidModule, "code is in the WebAssembly text format: convert it first (wat2wasm)")
	}
	return worker.Errorf(worker.TypeInvalidModule, "code is not a WebAssembly module")
}

// checkModule checks the exports, memory and imports of a compiled module.
func (r *Runtime) checkModule(m wazero.CompiledModule) error {
	start := m.ExportedFunctions()[startName]
	memory := m.ExportedMemories()[memoryName]
	switch {
	case start == nil:
		return worker.Errorf(worker.TypeInvalidModule, "module does not export %s: build it as a command, not as a library", startName)
	case len(start.ParamTypes())+len(start.ResultTypes()) > 0:
		return worker.Errorf(worker.TypeInvalidModule, "module's %s must have no parameters or results", startName)
	case memory == nil:
		return worker.Errorf(worker.TypeInvalidModule, "module does not export %s", memoryName)
	case len(m.ImportedMemories()) > 0:
		return worker.Errorf(worker.TypeInvalidModule, "module imports its memory instead of defining it")
	case int64(memory.Min())*pageSize > r.cfg.MemoryLimit:
		return worker.Errorf(worker.TypeMemoryLimit, "module starts with %d KiB of memory, at most %d are allowed", int64(memory.Min())*pageSize>>10, r.cfg.MemoryLimit>>10)
	}
	for _, f := range m.ImportedFunctions() {
		from, name, _ := f.Import()
		if err := r.checkImport(from, name, f); err != nil {
			return err
		}
	}
	return nil
}

// checkImport checks that an imported function exists and has the right signature.
func (r *Runtime) checkImport(from, name string, f api.FunctionDefinition) error {
	var provided api.FunctionDefinition
	if host := r.engine.Module(from); host != nil {
		provided = host.ExportedFunctionDefinitions()[name]
	}
	if provided == nil {
		return worker.Errorf(worker.TypeInvalidModule, "module imports %s.%s, which does not exist; available imports are WASI preview 1 (%s), %s.%s, %s.%s and %s.%s",
			from, name, wasi_snapshot_preview1.ModuleName, hostName, drainingName, hostName, heartbeatName, hostName, waitName)
	}
	if !slices.Equal(f.ParamTypes(), provided.ParamTypes()) || !slices.Equal(f.ResultTypes(), provided.ResultTypes()) {
		return worker.Errorf(worker.TypeInvalidModule, "module imports %s.%s as %s, but its type is %s", from, name, signature(f), signature(provided))
	}
	return nil
}

func signature(f api.FunctionDefinition) string {
	list := func(types []api.ValueType) string {
		var names []string
		for _, t := range types {
			names = append(names, api.ValueTypeName(t))
		}
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("(%s) → (%s)", list(f.ParamTypes()), list(f.ResultTypes()))
}

func firstLine(err error) string {
	line, _, _ := strings.Cut(err.Error(), "\n")
	return line
}
