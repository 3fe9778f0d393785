package wasmrt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/imports/wasi_snapshot_preview1"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/internal/app/builtin"
)

// Defaults of Config.
const (
	defaultMemoryLimit = 64 << 20
	defaultMaxModule   = 32 << 20
)

// maxMemory is the size of a module's address space.
const maxMemory = 1 << 32

// Config sets the resource limits of modules. Zero fields take their defaults.
type Config struct {
	// MemoryLimit limits the memory of each run, in bytes. The run's tables have a separate
	// limit of the same size. Defaults to 64 MiB.
	MemoryLimit int64
	// MaxModule limits the size of a module, in bytes. Defaults to 32 MiB. A larger value
	// raises the limits on the cost of compilation in proportion.
	MaxModule int64

	_ struct{}
}

// Runtime is the "wasm" runtime. Call Close to free it.
type Runtime struct {
	cfg          Config
	engine       wazero.Runtime
	compileSlots chan struct{} // semaphore for concurrent compilations
	firstRun     sync.Once
	closeLater   sync.Once

	mu      sync.Mutex
	modules map[string]*module // guarded by mu: by digest
	idle    []*module          // guarded by mu: unused modules, least recently used first
}

var _ worker.Runtime = (*Runtime)(nil)

// Default returns the runtime with its default limits, as in "miwnode start", for a miwnode.App.
// The App closes it when Run returns.
//
//	app.AddRuntime(wasmrt.Default())
func Default() worker.Runtime {
	return &builtin.Runtime{Kind: worker.RuntimeWasm, Open: func(builtin.Host) (worker.Runtime, error) { return New(Config{}) }}
}

// newEngine serializes the creation of engines, during which wazero writes a global variable.
var newEngine sync.Mutex

// New returns a Runtime.
func New(cfg Config) (*Runtime, error) {
	if cfg.MemoryLimit < 0 || cfg.MemoryLimit > maxMemory || cfg.MaxModule < 0 {
		return nil, fmt.Errorf("runtime wasm: MemoryLimit is %d and MaxModule %d: they must be positive, the former at most %d", cfg.MemoryLimit, cfg.MaxModule, int64(maxMemory))
	}
	cfg.MemoryLimit, cfg.MaxModule = cmp.Or(cfg.MemoryLimit, defaultMemoryLimit), cmp.Or(cfg.MaxModule, defaultMaxModule)
	ctx := withHostCallCheck(context.Background())
	// The memory type enforces MemoryLimit, so that it can record a refusal. DWARF line
	// numbers would be wrong, because checkpoints move the code.
	newEngine.Lock()
	engine := wazero.NewRuntimeWithConfig(ctx, wazero.NewRuntimeConfig().WithCloseOnContextDone(true).WithDebugInfoEnabled(false))
	newEngine.Unlock()
	_, err := wasi_snapshot_preview1.Instantiate(ctx, engine)
	if err == nil {
		err = instantiateHost(ctx, engine)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("runtime wasm: %w", err), engine.Close(ctx))
	}
	return &Runtime{cfg: cfg, engine: engine, compileSlots: make(chan struct{}, compilations), modules: map[string]*module{}}, nil
}

// Close frees the Runtime. No run may be in progress or start afterwards.
func (r *Runtime) Close() error {
	if len(r.compileSlots) == 0 {
		return r.engine.Close(context.Background())
	}
	// A canceled Load is still compiling, which must not delay a shutdown.
	go r.closeLater.Do(func() {
		for range compilations {
			r.compileSlots <- struct{}{}
			defer func() { <-r.compileSlots }()
		}
		_ = r.engine.Close(context.Background())
	})
	return nil
}

// Name implements worker.Runtime.
func (r *Runtime) Name() string { return worker.RuntimeWasm }

// Provides implements worker.Runtime.
func (r *Runtime) Provides() []string { return []string{worker.RuntimeWasm} }

// Check implements worker.Runtime. It accepts every Spec; Load validates the code.
func (r *Runtime) Check(worker.Spec) error { return nil }

// Load implements worker.Runtime.
func (r *Runtime) Load(ctx context.Context, p worker.Program) (worker.Unit, error) {
	m, err := r.acquireModule(ctx, p.Code)
	if err != nil {
		return nil, err
	}
	return &unit{r, m}, nil
}
