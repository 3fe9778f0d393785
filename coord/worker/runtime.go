package worker

import (
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"time"

	"github.com/miwnode/miwnode/coord"
)

// Runtime loads and runs one kind of worker. It must be safe for concurrent use, and a failure
// of one worker must not affect others.
type Runtime interface {
	// Name returns the value of Spec.Runtime that selects this runtime. The built-in names are
	// "func", "exec" and "wasm".
	Name() string
	// Provides returns what the instance advertises to the cluster: either the name alone or,
	// if the code is part of the program, name:source for each source. The result must not
	// change while a Catalog runs.
	Provides() []string
	// Check validates a Spec before anything is loaded. It must return at once, without
	// contacting anything.
	Check(Spec) error
	// Load prepares the worker to run on this instance, without starting it. It is called to
	// validate the code, and again on each instance that will run the worker. It should return
	// soon after ctx is done. If the error wraps an *Error, its type classifies the failure
	// and determines whether the load is retried.
	Load(ctx context.Context, p Program) (Unit, error)
}

// Program is the input to Runtime.Load: a worker with one of its sources.
type Program struct {
	WorkerID string
	Name     string // display name
	Source   string // a path, an https URL, sha256:…, or the name of a function
	Code     Code   // nil for runtime "func", whose code is part of the program
	Args     []string
	Env      map[string]string
	Config   json.RawMessage // nil for none
	Log      *slog.Logger    // has attributes that identify the worker; never nil
}

// Code is fetched and verified code. It does not change while it may be in use.
type Code interface {
	SHA256() string // lower-case hex
	Size() int64    // in bytes
	// Path returns a local file that holds exactly this code. The caller must not modify the
	// file, which may be neither executable nor writable.
	Path() string
	Open() (io.ReadCloser, error)
}

// Artifacts fetches code. It must be safe for concurrent use.
type Artifacts interface {
	// Fetch returns the code of a source, from this node or elsewhere. If sha256 is not empty
	// and the code has a different digest, Fetch returns ErrDigestMismatch. It should return
	// soon after ctx is done.
	Fetch(ctx context.Context, source, sha256 string) (Code, error)
}

// Unit is a worker loaded on this instance.
type Unit interface {
	// Run runs the worker once. Calls do not overlap. Run must return soon after ctx is done,
	// and only when all of the run's activity has stopped. A nil result means that the worker
	// completed its work. If the run was asked to finish or stop, the result has no effect, but an
	// error other than the cancellation is logged.
	Run(ctx context.Context, run Run) error
	// Unload frees the resources acquired by Load. It is called once, and never during a run.
	Unload() error
}

// Run describes one run of a worker.
type Run struct {
	WorkerID string
	Name     string
	Key      string // key of the worker's lease: workers/<worker ID>
	Token    uint64 // token of the grant, the same for all runs under it
	Number   int    // number of the run under that grant, starting at 1
	Args     []string
	Env      map[string]string
	Config   json.RawMessage
	Log      *slog.Logger // has attributes that identify the worker; never nil
	// Lease is the grant, for use with Sleep, Heartbeat, Valid, Confirm and coord.Record. It may be nil
	// in tests.
	Lease *coord.Lease
	// StallTimeout is the longest time allowed between calls of Lease.Heartbeat, or 0 for no limit.
	StallTimeout time.Duration
	// Drain is the channel that Draining returns.
	Drain <-chan struct{}
}

// Draining returns a channel that is closed when the run should finish its current work,
// because the worker is being stopped, reloaded or moved. The run's context is cancelled only
// after the drain timeout.
func (r Run) Draining() <-chan struct{} { return r.Drain }
