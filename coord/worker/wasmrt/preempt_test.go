package wasmrt

import (
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/internal/testing/runtimetest"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

const drop = "\x1a"

func store(address, value int) string { return i32(address) + i32(value) + "\x36\x02\x00" }

func callIndirect(function, typ int) string { return i32(function) + "\x11" + uleb(typ) + "\x00" }

// write calls fd_write for stdout with n buffers that are listed at address 0.
func write(n int) string { return i32(1) + i32(0) + i32(n) + i32(0) + call(fdWrite) + drop }

// fib is the Fibonacci function, which calls itself with recurse.
func fib(recurse string) testFunc {
	minus := func(n int) string { return "\x20\x00" + i32(n) + "\x6b" + recurse }
	return testFunc{typ: typeUnary, code: "\x20\x00" + i32(2) + "\x48\x04\x7f\x20\x00\x05" + minus(1) + minus(2) + "\x6a\x0b"}
}

// longRunning returns modules that write a line and then run for many minutes without a loop.
func longRunning() map[string]testModule {
	const next, all = entry + 1, 64 << 20
	module := func(code string, funcs ...testFunc) testModule {
		announce := store(0, 8) + store(4, 1) + store(8, '\n') + write(1) + store(8, 0)
		return testModule{funcs: append([]testFunc{{code: announce + code}}, funcs...)}
	}
	repeat := func(code string) testModule {
		return module(strings.Repeat(call(next), 5000), testFunc{code: strings.Repeat(code, 200)})
	}
	// unwind recurses 500,000 levels deep, writes a line there and does its work on the way back.
	unwind := func(exit string) testModule {
		work := i32(16) + "\x20\x00\xb7" + strings.Repeat("\x9f", 100_000) + "\x39\x03\x00" // f64.sqrt
		descend := "\x20\x00\x04\x40\x20\x00" + i32(1) + "\x6b" + call(next) + drop + "\x05" + module("").funcs[0].code + "\x0b"
		return testModule{funcs: []testFunc{{code: i32(500_000) + call(next) + drop}, {typ: typeUnary, code: descend + work + i32(0) + exit}}}
	}
	var tree []testFunc
	for i := range 60 {
		tree = append(tree, testFunc{code: strings.Repeat(call(next+i+1), 2)})
	}
	start := module(i32(70)+call(next)+drop, fib(call(next)))
	start.start = true
	initialize := repeat(i32(0) + i32(0) + i32(8<<20) + "\xfc\x08\x00\x00")
	initialize.data = strings.Repeat("x", 8<<20)
	longWrite := module(i32(0) + i32(0) + i32(8<<16) + "\xfc\x08\x00\x00" + write(1<<16))
	longWrite.data = strings.Repeat(string(binary.LittleEndian.AppendUint64(nil, all<<32)), 1<<16)
	poll := i32(64) + i32(64) + i32(1<<20) + i32(0)
	return map[string]testModule{
		"Recursion":         module(i32(70)+call(next)+drop, fib(call(next))),
		"MutualRecursion":   module(i32(70)+call(next)+drop, fib(call(next+1)), fib(call(next))),
		"IndirectRecursion": module(i32(70)+call(next)+drop, fib(callIndirect(next, typeUnary))),
		"CallTree":          module(call(next), append(tree, testFunc{})...),
		"StartFunction":     start,
		"UnwindEnd":         unwind(""),
		"UnwindReturn":      unwind("\x0f"),
		"UnwindBr":          unwind("\x0c\x00"),
		"UnwindBrIf":        unwind(i32(1) + "\x0d\x00"),
		"UnwindBrTable":     unwind(drop + "\x02\x7f" + i32(0) + i32(0) + "\x0e\x01\x01\x00\x0b"),
		"MemoryFill":        repeat(i32(0) + i32(1) + i32(all) + "\xfc\x0b\x00"),
		"MemoryCopy":        repeat(i32(1) + i32(0) + i32(all-1) + "\xfc\x0a\x00\x00"),
		"MemoryInit":        initialize,
		"TableFill":         repeat(i32(0) + "\xd0\x70" + i32(1<<20) + "\xfc\x11\x00"),
		"TableCopy":         repeat(i32(1) + i32(0) + i32(1<<20-1) + "\xfc\x0e\x00\x00"),
		"Random":            repeat(i32(0) + i32(all) + call(randomGet) + drop),
		"Poll":              repeat(poll + call(pollOneoff) + drop),
		"IndirectPoll":      repeat(poll + callIndirect(pollOneoff, typeFour) + drop),
		"LongWrite":         longWrite,
	}
}

func load(t *testing.T, m testModule) (worker.Unit, error) {
	t.Helper()
	r, err := New(Config{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	return r.Load(t.Context(), worker.Program{Code: runtimetest.Code(t, m.assemble())})
}

// notifyWriter calls itself for each write.
type notifyWriter func()

func (w notifyWriter) Write(b []byte) (int, error) {
	w()
	return len(b), nil
}

// A running module lets the garbage collector work, and stops when its context ends. A module
// that does not freezes its process along with the test timeout, so each runs in a child.
func TestRun_Preempted(t *testing.T) {
	testenv.SkipSlow(t)
	const childVariable = "MIW_TEST_PREEMPTED"
	for name, m := range longRunning() {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), runtimetest.Patience)
			defer cancel()
			if os.Getenv(childVariable) == "" {
				child := exec.CommandContext(ctx, os.Args[0], "-test.run=^TestRun_Preempted$/^"+name+"$")
				child.Env = append(os.Environ(), childVariable+"=1", "GOMAXPROCS=1")
				if out, err := child.CombinedOutput(); err != nil {
					t.Errorf("%v\n%s", err, out)
				}
				return
			}
			unit, err := load(t, m)
			if err != nil {
				t.Fatal(err)
			}
			var collector sync.WaitGroup
			defer collector.Wait()
			began := sync.OnceFunc(func() {
				collector.Go(func() {
					runtime.GC()
					cancel()
				})
			})
			err = unit.Run(ctx, worker.Run{Name: name, Log: slog.New(slog.NewTextHandler(notifyWriter(began), nil))})
			if !errors.Is(err, context.Canceled) {
				t.Errorf("error %v, want that of the context", err)
			}
		})
	}
}
