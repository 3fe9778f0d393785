// Package wasmrt runs workers as WebAssembly modules. It is the "wasm" runtime of a
// worker.Catalog. A miwnode.App adds it with app.AddRuntime(wasmrt.Default()).
//
// # Overview
//
// The code of a wasm worker is a WASI preview 1 command, as compilers produce for the
// target wasm32-wasip1 (or wasm32-wasi): a module that exports its memory and _start.
// It runs on any architecture, inside this process, with no access to files, the
// network or other processes.
//
//	r, err := wasmrt.New(wasmrt.Config{})
//	defer r.Close()
//	catalog, err := worker.NewCatalog(n, func(c *worker.Config) { c.Runtimes = []worker.Runtime{r}; … })
//
// Loading compiles the module. A run is an instance of the module, with the worker's
// name and arguments, clocks and random bytes. Its environment consists of the worker's
// own variables and:
//
//	MIW_WORKER_ID   the worker's ID
//	MIW_KEY         the key of the worker's lease
//	MIW_TOKEN       the token of the grant, for fencing writes by former holders
//	MIW_CONFIG      the worker's configuration, if any
//
// Stdout and stderr are logged line by line. Exit code 0 means that the worker
// completed its work; any other code, or a trap, is a failure.
//
// A module learns that it should finish by importing either of two functions:
//
//	(import "miwnode" "draining" (func (result i32)))
//	(import "miwnode" "wait" (func (param i32) (result i32)))
//
// Both return 1 if the worker should finish and 0 otherwise. draining returns at once.
// wait blocks until the worker should finish or the given number of milliseconds has
// passed; a negative argument means no timeout. In C:
//
//	__attribute__((import_module("miwnode"), import_name("wait"))) int miw_wait(int ms);
//	while (!miw_wait(1000)) work();
//
// Without the imports, a module can poll its stdin, which is empty and reports end of
// file when the worker should finish.
//
// A module has one thread, so wait and a read of stdin block all of it, including every
// goroutine of a Go program. In Go, call draining between sleeps, as
// examples/worker/goticker does:
//
//	//go:wasmimport miwnode draining
//	func draining() int32
//
// A worker with a stall timeout reports progress by calling a third function:
//
//	(import "miwnode" "heartbeat" (func))
//
// # Guarantees
//
//   - Cancelling the context stops a run, whatever the module does, and the module does
//     not block the garbage collector. Loops, calls, returns, bulk instructions and host
//     calls are all checked. The longest step between two checks is one pass over a
//     function, the memory or a table, so it grows with [Config.MemoryLimit].
//   - A module whose compilation is estimated to need gigabytes of memory is refused
//     with worker.TypeTooLarge.
//   - A module's memory is limited by [Config.MemoryLimit]. If a module fails after it
//     was refused more memory, the error names the limit as the cause. Its tables have a
//     separate limit of the same size, beyond which table.grow fails, whatever maximum
//     the module declares.
//   - A module cannot harm this process or another worker, but it can keep one
//     processor busy.
//
// # Concurrency
//
// A Runtime is safe for concurrent use. Workers with the same code share one compiled
// module.
//
// # Errors
//
// Load returns worker.TypeInvalidModule for code that is not a valid WASI command, and
// worker.TypeTooLarge or worker.TypeMemoryLimit for a module that exceeds a limit. Run
// returns worker.TypeExited, worker.TypeTrapped or worker.TypeMemoryLimit.
//
// # Testing
//
// The test modules are compiled from testdata/behave.c or assembled by the tests.
package wasmrt
