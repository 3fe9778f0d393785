package lease

import (
	"context"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/cancelcause"
)

// The reasons why an instance starts no work. Package coord documents them.
var (
	ErrDrained  = cancelcause.New("instance drained")
	ErrShutDown = cancelcause.New("shut down")
)

// Closing returns a channel that is closed when the node starts to shut down.
func (h *Holder) Closing() <-chan struct{} { return h.closing.Done() }

// Draining reports whether the instance is marked as draining or the node is closing.
// Changes of the mark wake watchers of its fsm.InstanceTopic.
func (h *Holder) Draining() bool { return h.haltCause() != nil }

func (h *Holder) haltCause() error {
	if h.closing.Err() != nil {
		return ErrShutDown
	}
	if s, ok := h.machine.View().Instance(h.self.InstanceID); ok && s.Draining() {
		return ErrDrained
	}
	return nil
}

// HaltCause returns the reason why no work may start, [ErrDrained] or [ErrShutDown], or else nil. If it
// is not nil, the contexts of [Holder.Halted] are done.
func (h *Holder) HaltCause() error {
	_, cause := h.updateHalt()
	return cause
}

// Halted returns a context that is canceled with the cause once the instance drains or the node
// closes. After an undrain, call Halted again for a new context.
func (h *Holder) Halted() context.Context {
	halted, _ := h.updateHalt()
	return halted
}

func (h *Holder) updateHalt() (halted context.Context, cause error) {
	h.halt.mu.Lock()
	defer h.halt.mu.Unlock()
	cause = h.haltCause() // under the lock, or an older reading could undo a newer one
	switch {
	case cause != nil:
		h.halt.cancel(cause)
	case h.halt.ctx.Err() != nil: // undrained
		h.halt.ctx, h.halt.cancel = context.WithCancelCause(context.Background())
	}
	return h.halt.ctx, cause
}

// watchDrain cancels the context of Halted when the instance is marked, until ctx is done.
func (h *Holder) watchDrain(ctx context.Context) error {
	changed, unwatch := h.machine.Watch(fsm.InstanceTopic(h.self.InstanceID))
	defer unwatch()
	for {
		h.updateHalt()
		select {
		case <-changed:
		case <-ctx.Done():
			return nil
		}
	}
}
