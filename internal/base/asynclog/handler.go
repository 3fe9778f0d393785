package asynclog

import (
	"context"
	"log/slog"
	"slices"
	"time"
)

// FlushTimeout is how long a component that stops waits for its log.
const FlushTimeout = time.Second

// Wrap returns a logger that writes to l and never blocks. A nil l discards. If
// l is wrapped already, the result shares its queue.
func Wrap(l *slog.Logger) *slog.Logger {
	if l == nil || l.Handler() == slog.DiscardHandler {
		return slog.New(slog.DiscardHandler)
	}
	if h, ok := l.Handler().(*handler); ok {
		return slog.New(&handler{queue: h.queue, target: h.target, demoted: h.demoted, quiet: h.quiet, hasNode: h.hasNode})
	}
	return slog.New(&handler{queue: &queue{root: l.Handler()}, target: &target{handler: l.Handler()}, owner: true})
}

const nodeKey = "node"

// WithNode adds the ID of a node to l, a result of [Wrap], unless it has been added since l was first wrapped.
func WithNode(l *slog.Logger, id string) *slog.Logger {
	if h, wrapped := l.Handler().(*handler); wrapped && !h.hasNode {
		return l.With(nodeKey, id)
	}
	return l
}

// Demote is like [Wrap], but the result logs the given messages at Debug.
func Demote(l *slog.Logger, messages ...string) *slog.Logger {
	l = Wrap(l)
	if h, ok := l.Handler().(*handler); ok {
		h.demoted = slices.Concat(h.demoted, messages)
	}
	return l
}

// WarningsOnly is like [Wrap], but the result drops records below Warn. A filtering
// handler around l would hide its queue from [Wait].
func WarningsOnly(l *slog.Logger) *slog.Logger {
	l = Wrap(l)
	if h, ok := l.Handler().(*handler); ok {
		h.quiet = true
	}
	return l
}

// Flush waits up to FlushTimeout for the records logged so far. It does nothing
// if l shares the queue of an enclosing component, so that timeouts do not add up.
func Flush(l *slog.Logger) {
	if h, ok := l.Handler().(*handler); ok && h.owner {
		h.queue.wait(FlushTimeout)
	}
}

// Wait waits up to timeout for the records logged so far, whoever owns the queue.
func Wait(l *slog.Logger, timeout time.Duration) {
	if h, ok := l.Handler().(*handler); ok {
		h.queue.wait(timeout)
	}
}

// Throttle lets a fast destination catch up with bulk output, such as that of a
// command, so that none is dropped. Call it before each line. It waits once,
// briefly, for a slow or blocked destination, and not again until that has caught up.
func Throttle(l *slog.Logger) {
	if h, ok := l.Handler().(*handler); ok {
		h.queue.throttle()
	}
}

// Unwrap returns the handler that was passed to Wrap. Call its methods only
// through [Within].
func Unwrap(l *slog.Logger) slog.Handler {
	if h, ok := l.Handler().(*handler); ok {
		return h.queue.root
	}
	return l.Handler()
}

// handler puts records into a queue.
type handler struct {
	queue  *queue
	target *target
	owner  bool // it derives from the call of Wrap that created the queue

	demoted []string // messages that are logged at Debug
	quiet   bool     // records below Warn are dropped
	hasNode bool     // it has the attribute nodeKey
}

// Enabled asks only handlers that are known not to block. For all others the
// queue's goroutine filters the records.
func (h *handler) Enabled(ctx context.Context, level slog.Level) bool {
	if h.quiet && level < slog.LevelWarn {
		return false
	}
	switch root := h.queue.root; root.(type) {
	case *slog.TextHandler, *slog.JSONHandler:
		return root.Enabled(ctx, level)
	}
	return true
}

func (h *handler) Handle(ctx context.Context, r slog.Record) error {
	if slices.Contains(h.demoted, r.Message) {
		r.Level = slog.LevelDebug // the queue filters by level again
	}
	e := &entry{ctx: context.WithoutCancel(ctx), target: h.target, size: entrySize + len(r.Message)}
	e.record = slog.NewRecord(r.Time, r.Level, r.Message, r.PC)
	for a := range r.Attrs {
		a, size := copyAttr(a)
		e.record.AddAttrs(a)
		e.size += size
	}
	h.queue.push(e)
	return nil
}

func (h *handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	attrs, _ = copyAttrs(attrs)
	next := h.with(func(parent slog.Handler) slog.Handler { return parent.WithAttrs(attrs) })
	next.hasNode = h.hasNode || slices.ContainsFunc(attrs, func(a slog.Attr) bool { return a.Key == nodeKey })
	return next
}

func (h *handler) WithGroup(name string) slog.Handler {
	return h.with(func(parent slog.Handler) slog.Handler { return parent.WithGroup(name) })
}

func (h *handler) with(derive func(slog.Handler) slog.Handler) *handler {
	return &handler{queue: h.queue, target: &target{parent: h.target, derive: derive}, owner: h.owner, demoted: h.demoted, quiet: h.quiet, hasNode: h.hasNode}
}

// target is the user's handler with attributes and groups, which the queue's
// goroutine applies on first use.
type target struct {
	parent  *target
	derive  func(slog.Handler) slog.Handler
	handler slog.Handler
}

func (t *target) resolve() slog.Handler {
	if t.handler == nil {
		t.handler = t.derive(t.parent.resolve())
	}
	return t.handler
}
