package wasmrt

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/experimental"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/internal/testing/runtimetest"
)

// hookedEngine calls before at the start of each compilation.
type hookedEngine struct {
	wazero.Runtime
	before func(context.Context)
}

func (e hookedEngine) CompileModule(ctx context.Context, b []byte) (wazero.CompiledModule, error) {
	e.before(ctx)
	return e.Runtime.CompileModule(ctx, b)
}

func newHooked(t *testing.T, before func(context.Context)) (*Runtime, worker.Program) {
	r, err := New(Config{})
	if err != nil {
		t.Fatal(err)
	}
	r.engine = hookedEngine{r.engine, before}
	return r, worker.Program{Code: runtimetest.Code(t, testModule{funcs: []testFunc{{}}}.assemble())}
}

func TestLoad_CompilerPanics(t *testing.T) {
	r, program := newHooked(t, func(ctx context.Context) {
		if n := experimental.GetCompilationWorkers(ctx); n > 1 {
			t.Errorf("the engine would start %d goroutines, whose panics end the process", n)
		}
		panic("BUG: no register")
	})
	defer r.Close()
	for range compilations + 1 {
		if _, err := r.Load(t.Context(), program); err == nil || !strings.Contains(err.Error(), "BUG: no register") {
			t.Fatalf("error %v, want the panic", err)
		}
	}
}

func TestLoad_CanceledDuringCompilation(t *testing.T) {
	for _, closed := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			finish, started := make(chan struct{}), 0
			r, program := newHooked(t, func(context.Context) { started++; cancel(); <-finish })
			if _, err := r.Load(ctx, program); !errors.Is(err, context.Canceled) {
				t.Errorf("error %v, want context.Canceled", err)
			}
			if closed {
				_ = r.Close() // does not wait
			}
			close(finish)
			if !closed {
				if _, err := r.Load(t.Context(), program); err != nil || started != 1 {
					t.Errorf("the next load: %v after %d compilations, want the result of the first", err, started)
				}
				_ = r.Close()
			}
			if synctest.Wait(); r.engine.Module(hostName) != nil {
				t.Error("the engine is still open")
			}
		})
	}
}
