package worker

import (
	"encoding/json"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// Names of the built-in runtimes.
const (
	RuntimeFunc = fsm.RuntimeFunc // a named function of the program
	RuntimeExec = "exec"          // a command, run as a separate process
	RuntimeWasm = "wasm"          // a WASI module
)

// Restart policies, which decide whether a worker runs again after a run returns.
const (
	RestartOnFailure = fsm.RestartOnFailure // the default
	RestartAlways    = fsm.RestartAlways
	RestartNever     = fsm.RestartNever
)

// reservedEnv is the prefix of environment variables that only the node sets.
const reservedEnv = "MIW_"

// Spec defines a worker. Name, Runtime, and either Source or Code are required.
type Spec struct {
	// Name has 1 to 256 bytes. Create fails with fsm.ErrAlreadyExists if it is in use.
	Name string
	// Runtime is RuntimeFunc, RuntimeExec or RuntimeWasm.
	Runtime string
	// Source locates the code: a path, an https URL, sha256:… for an artifact or, for
	// RuntimeFunc, the name of a function.
	Source string
	// SHA256 is the expected digest of the code, in hex. If empty, any code is accepted.
	SHA256 string
	// Args and Env are passed to each run. Variable names that start with MIW_ are reserved.
	Args []string
	Env  map[string]string
	// Config is any JSON value of up to 64 KiB, passed to each run.
	Config json.RawMessage
	// Tags label the worker for people and for List; the worker does not see them. The limits
	// are 50 tags, 128 bytes per key and 1024 bytes per value.
	Tags map[string]string
	// Restart is the restart policy. Defaults to RestartOnFailure.
	Restart string
	// StallTimeout fails a run that reports no progress for this long, and moves the worker to
	// another instance. A function calls Run.Lease.Heartbeat, a command touches the file in
	// $MIW_HEARTBEAT_FILE, and a module calls the import miwnode.heartbeat. It is at least 100 ms,
	// and defaults to no limit.
	StallTimeout time.Duration
	// Start requests that the worker run as soon as it is loaded.
	Start bool
	// Code is the code itself, of up to 256 MiB, in place of Source.
	Code []byte
}

// Source is new code for a worker.
type Source struct {
	// Text is like Spec.Source. If empty, the previous source is loaded again.
	Text string
	// SHA256 is like Spec.SHA256.
	SHA256 string
}
