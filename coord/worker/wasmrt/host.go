package wasmrt

import (
	"bytes"
	"context"
	"crypto/rand"
	"io"
	"slices"
	"time"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"
	"github.com/tetratelabs/wazero/experimental"
	"github.com/tetratelabs/wazero/experimental/sys"

	"github.com/miwnode/miwnode/coord"
)

// Names of the host module and functions that modules may import in addition to WASI.
const (
	hostName      = "miwnode"
	drainingName  = "draining"
	waitName      = "wait"
	heartbeatName = "heartbeat"
)

// instantiateHost makes the miwnode host functions available to modules.
func instantiateHost(ctx context.Context, engine wazero.Runtime) error {
	_, err := engine.NewHostModuleBuilder(hostName).
		NewFunctionBuilder().WithFunc(draining).Export(drainingName).
		NewFunctionBuilder().WithFunc(wait).Export(waitName).
		NewFunctionBuilder().WithGoFunction(api.GoFunc(heartbeat), nil, nil).Export(heartbeatName).
		Instantiate(ctx)
	return err
}

// withHostCallCheck returns a context for instantiating host modules whose functions abort a
// run that has been canceled. A host call can take far longer than a checkpoint charges for it.
func withHostCallCheck(ctx context.Context) context.Context {
	check := experimental.FunctionListenerFunc(func(ctx context.Context, _ api.Module, _ api.FunctionDefinition, _ []uint64, _ experimental.StackIterator) {
		if err := ctx.Err(); err != nil {
			panic(err) // the engine recovers it and returns it from the call
		}
	})
	return experimental.WithFunctionListenerFactory(ctx, experimental.FunctionListenerFactoryFunc(func(api.FunctionDefinition) experimental.FunctionListener {
		return check
	}))
}

// cancelableWriter writes line by line until its context ends. One fd_write can list the
// whole memory millions of times, and each line is a call of the log handler.
type cancelableWriter struct {
	ctx context.Context
	w   io.Writer
}

// ioChunk is the most that is read or written between two checks of the context.
const ioChunk = 16 << 10

// Write implements io.Writer.
func (c cancelableWriter) Write(b []byte) (written int, err error) {
	for chunk := range slices.Chunk(b, ioChunk) {
		for line := range bytes.Lines(chunk) {
			if err := c.ctx.Err(); err != nil {
				return written, err
			}
			n, err := c.w.Write(line)
			if written += n; err != nil {
				return written, err
			}
		}
	}
	return written, nil
}

// randomSource yields random bytes until its context ends. Its reads are short because the
// Go runtime cannot preempt them.
type randomSource struct{ ctx context.Context }

// Read implements io.Reader.
func (r randomSource) Read(b []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return rand.Read(b[:min(len(b), ioChunk)])
}

// leaseKey is the context key of a run's lease.
type leaseKey struct{}

// heartbeat implements the import miwnode.heartbeat.
func heartbeat(ctx context.Context, _ []uint64) {
	l, _ := ctx.Value(leaseKey{}).(*coord.Lease)
	l.Heartbeat()
}

// runKey is the context key of a run's stopSignal, which host functions read.
type runKey struct{}

// stopSignal holds the channels that ask a run to finish.
type stopSignal struct {
	drain <-chan struct{}
	ended <-chan struct{} // Done channel of the run's context
}

// draining implements the import miwnode.draining.
func draining(ctx context.Context) uint32 { return wait(ctx, 0) }

// wait implements the import miwnode.wait.
func wait(ctx context.Context, ms int32) uint32 {
	s, _ := ctx.Value(runKey{}).(stopSignal)
	if s.requested() {
		return 1
	}
	if ms != 0 && s.await(time.Duration(ms)*time.Millisecond) {
		return 1
	}
	return 0
}

// requested reports whether the run should finish.
func (s stopSignal) requested() bool {
	select {
	case <-s.drain:
		return true
	case <-s.ended:
		return true
	default:
		return false
	}
}

// await waits up to d for a request to finish, and reports whether there was one. A negative d
// means no timeout.
func (s stopSignal) await(d time.Duration) bool {
	var over <-chan time.Time
	if d >= 0 {
		timer := time.NewTimer(d)
		defer timer.Stop()
		over = timer.C
	}
	select {
	case <-s.drain:
		return true
	case <-s.ended:
		return true
	case <-over:
		return false
	}
}

// sleep implements WASI's sleep. Cancellation interrupts it; draining does not.
func (s stopSignal) sleep(ns int64) { (stopSignal{ended: s.ended}).await(time.Duration(max(ns, 0))) }

// stdin is an empty input that blocks until the run should finish, and then reports EOF.
type stdin struct{ stopSignal }

var (
	_ io.Reader    = stdin{}
	_ sys.Pollable = stdin{}
)

// Read implements io.Reader.
func (s stdin) Read([]byte) (int, error) {
	s.await(-1)
	return 0, io.EOF
}

// Poll implements sys.Pollable.
func (s stdin) Poll(flag sys.Pflag, timeoutMillis int32) (bool, sys.Errno) {
	if flag != sys.POLLIN {
		return false, sys.ENOTSUP
	}
	return s.requested() || timeoutMillis != 0 && s.await(time.Duration(timeoutMillis)*time.Millisecond), 0
}
