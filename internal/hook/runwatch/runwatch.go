// Package runwatch lets code that calls the real work from inside a run of package coord, as the
// scheduler and the workers' supervisor do, hand hung work to that run's stop controller.
//
// Its functions take the run's context or a descendant, and do nothing with any other context.
package runwatch

import (
	"context"
	"errors"
	"time"
)

// ErrInterrupted marks work that ended for lack of a renewal, although the run's context may still
// be live. For example, a renewal can reach the node in time and the guard too late.
var ErrInterrupted = errors.New("lease was not renewed in time")

// Run is implemented by package coord. The functions of this package describe its methods.
type Run interface {
	Stalls(timeout time.Duration) (returned func())
	Cancellation(ctx context.Context, exit bool) (returned func())
	External()
	OnlyExternal()
	SawDrain() bool
	WokenByDrain() bool
	CutShort() bool
	Grant() *Grant
}

type key struct{}

// With returns the context of r.
func With(ctx context.Context, r Run) context.Context { return context.WithValue(ctx, key{}, r) }

// Grant describes the lease under which runs take place, for the locks that they take.
type Grant struct {
	Context      context.Context // of the lease
	Instance     string
	DrainTimeout time.Duration
}

// WithGrant returns g.Context for use as the context of that lease.
func WithGrant(g *Grant) context.Context { return context.WithValue(g.Context, key{}, g) }

// GrantOf returns the Grant for the context of a run or of its lease, and otherwise nil.
func GrantOf(ctx context.Context) *Grant {
	if r, ok := ctx.Value(key{}).(Run); ok {
		return r.Grant()
	}
	g, _ := ctx.Value(key{}).(*Grant)
	return g
}

// Inside reports whether ctx belongs to a run or to its lease.
func Inside(ctx context.Context) bool { return ctx.Value(key{}) != nil }

// Stalls applies a stall timeout, unless it is zero, to the calling goroutine until returned is
// called. A stall cancels the whole run, and fails it whatever it returns.
func Stalls(ctx context.Context, timeout time.Duration) (returned func()) {
	if r, ok := ctx.Value(key{}).(Run); ok {
		return r.Stalls(timeout)
	}
	return func() {}
}

// Cancellation requires the calling goroutine to call returned within the kill timeout after ctx
// is done. Otherwise the whole run is cancelled with the cause of ctx and reported as stuck, with
// the stack of that goroutine, and the stuck policy applies. If exit is set, the policy is to exit.
func Cancellation(ctx context.Context, exit bool) (returned func()) {
	if r, ok := ctx.Value(key{}).(Run); ok {
		return r.Cancellation(ctx, exit)
	}
	return func() {}
}

// External declares that the work is not Go code, and that the caller ends it by force within the
// stop budget of a stall. A stall then records no stack and does not exit the process by default.
func External(ctx context.Context) {
	if r, ok := ctx.Value(key{}).(Run); ok {
		r.External()
	}
}

// OnlyExternal declares that no Go code of the application takes part in the run, not even around
// the external work. Outliving the lease then does not exit the process by default.
func OnlyExternal(ctx context.Context) {
	if r, ok := ctx.Value(key{}).(Run); ok {
		r.OnlyExternal()
	}
}

// SawDrain reports whether the run was asked to finish and its work may know that.
func SawDrain(ctx context.Context) bool {
	r, ok := ctx.Value(key{}).(Run)
	return ok && r.SawDrain()
}

// WokenByDrain reports whether Lease.Sleep or Lease.UntilDrain has told the work to stop because of a drain.
func WokenByDrain(ctx context.Context) bool {
	r, ok := ctx.Value(key{}).(Run)
	return ok && r.WokenByDrain()
}

// CutShort reports whether a drain has cancelled a context of Lease.UntilDrain.
func CutShort(ctx context.Context) bool {
	r, ok := ctx.Value(key{}).(Run)
	return ok && r.CutShort()
}

// drainedCall is a call within a run that can be asked to finish while its lease is not draining.
type drainedCall struct {
	Run
	draining <-chan struct{}
}

// WithDraining returns a context for which Draining returns the channel.
func WithDraining(ctx context.Context, draining <-chan struct{}) context.Context {
	if r, ok := ctx.Value(key{}).(Run); ok {
		return With(ctx, drainedCall{r, draining})
	}
	return ctx
}

// Draining returns the channel of WithDraining, or nil.
func Draining(ctx context.Context) <-chan struct{} {
	c, _ := ctx.Value(key{}).(drainedCall)
	return c.draining
}
