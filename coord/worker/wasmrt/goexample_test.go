package wasmrt_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/coord/worker/wasmrt"
	"github.com/miwnode/miwnode/internal/testing/runtimetest"
)

func TestGoExample_WorksUntilDrained(t *testing.T) {
	if testing.Short() {
		t.Skip("compiles the standard library for WASI")
	}
	module := filepath.Join(t.TempDir(), "goticker.wasm")
	build := exec.Command("go", "build", "-buildvcs=false", "-o", module, "../../../examples/worker/goticker")
	build.Env = append(os.Environ(), "GOOS=wasip1", "GOARCH=wasm", "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	log := runtimetest.NewLog(t)
	unit, err := newRuntime(t, wasmrt.Config{}).Load(t.Context(), worker.Program{Code: runtimetest.CodeFile(t, module), Log: log.Logger("go")})
	if err != nil {
		t.Fatal(err)
	}
	drain, done := make(chan struct{}), make(chan error, 1)
	go func() { done <- unit.Run(t.Context(), worker.Run{Name: "go", Log: log.Logger("go"), Drain: drain}) }()
	log.Await("go", "tick 2") // the other goroutine is waiting for the drain by now
	close(drain)
	log.Await("go", "finishing")
	if err := <-done; err != nil {
		t.Error(err)
	}
	if err := unit.Unload(); err != nil {
		t.Error(err)
	}
}
