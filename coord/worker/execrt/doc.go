// Package execrt runs workers as operating system commands. It is the "exec" runtime of a
// worker.Catalog. A miwnode.App adds it with app.AddRuntime(execrt.Default()).
//
// # Overview
//
// The code of an exec worker is an executable for this machine, or a script that
// starts with #! and its interpreter:
//
//	r, err := execrt.New(execrt.Config{Spawner: n, Dir: "data/run", Addr: socket})
//	catalog, err := worker.NewCatalog(n, func(c *worker.Config) { c.Runtimes = []worker.Runtime{r}; … })
//
// Loading checks that this machine can run the code and makes an executable copy of
// it. A run is a process with the worker's arguments. Its working directory is private
// to the worker, starts empty and is removed when the worker is unloaded. Its
// environment consists of Config.Env, the worker's own variables, and:
//
//	MIW_WORKER_ID   the worker's ID
//	MIW_KEY         the key of the worker's lease
//	MIW_TOKEN       the token of the grant, for fencing writes by former holders
//	MIW_CONFIG      the worker's configuration, if any
//	MIW_ADDR        the address of this node's API
//
// A worker with a stall timeout also gets MIW_HEARTBEAT_FILE, a file that it touches to
// report progress.
//
// Stdout and stderr are logged line by line. Exit code 0 means that the worker
// completed its work; anything else is a failure. A command that the guard stopped because
// the lease was not renewed in time runs again, whatever its exit code. So does one that
// exits after a service manager has sent SIGTERM to all processes of the node.
//
// # Guarantees
//
//   - A run is a separate process group under the node's guard. The command and all its
//     descendants are gone before the lease can pass to another instance, and are
//     killed if this process dies.
//   - When the worker must stop, the command receives SIGTERM and may finish its work.
//     After the drain timeout, all its processes are told to terminate, and are killed
//     if they do not. Run returns when none is left.
//   - Only verified code runs: the executable copy is made from bytes that are checked
//     against their digest as they are read.
//
// # Concurrency
//
// A Runtime is safe for concurrent use. Workers with the same code share one
// executable copy.
//
// # Errors
//
// Load returns worker.TypeNotExecutable for code that this machine cannot run, though
// another machine might. Run returns worker.TypeExited with the exit code or signal.
//
// # Testing
//
// The tests run real processes, with the test binary as their guard.
package execrt
