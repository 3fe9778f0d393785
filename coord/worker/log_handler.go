package worker

import (
	"context"
	"log/slog"
	"strings"

	"github.com/miwnode/miwnode/fsm"
)

// runHandler is the handler of Run.Log. It passes records on to the node's log, and keeps those
// at Info and above whatever the level of that log.
type runHandler struct {
	next  slog.Handler
	keep  func(stream, text string)
	attrs string // formatted
	group string // the prefix of keys
}

// logger returns the Run.Log of a run of w, which also writes to log.
func (s *logStore) logger(log *slog.Logger, w *fsm.Worker, token uint64) *slog.Logger {
	s.c.ServeOutput(s.serve) // only now is it certain that no other Catalog runs on the node
	key := logKeyOf(w)
	return slog.New(&runHandler{next: log.Handler(), keep: func(stream, text string) { s.add(key, token, stream, text) }})
}

func (h *runHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= slog.LevelInfo || h.next.Enabled(ctx, level)
}

func (h *runHandler) Handle(ctx context.Context, r slog.Record) error {
	if r.Level >= slog.LevelInfo {
		text := r.Level.String() + " " + r.Message + h.attrs
		for a := range r.Attrs {
			text += formatAttrs(h.group, a)
		}
		for line := range strings.Lines(text) {
			h.keep("log", strings.TrimRight(line, "\r\n"))
		}
	}
	if !h.next.Enabled(ctx, r.Level) {
		return nil
	}
	return h.next.Handle(ctx, r)
}

func (h *runHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	text := h.attrs + formatAttrs(h.group, attrs...)
	return &runHandler{h.next.WithAttrs(attrs), h.keep, text, h.group}
}

func (h *runHandler) WithGroup(name string) slog.Handler {
	return &runHandler{h.next.WithGroup(name), h.keep, h.attrs, h.group + name + "."}
}

// formatAttrs does not quote values, so that a stack trace keeps its lines.
func formatAttrs(group string, attrs ...slog.Attr) (text string) {
	for _, a := range attrs {
		if v := a.Value.Resolve(); v.Kind() == slog.KindGroup {
			text += formatAttrs(group+strings.TrimPrefix(a.Key+".", "."), v.Group()...)
		} else if a.Key != "" {
			text += " " + group + a.Key + "=" + v.String()
		}
	}
	return text
}
