package logging

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// RaftLogger is an hclog.Logger that writes to slog. Raft logs routine events at info and warn
// level, so its errors become warnings and everything else is logged at debug level or
// dropped.
type RaftLogger struct {
	log     *slog.Logger
	limiter *Limiter // limits the errors that raft repeats at every retry
	name    string
	args    []any
	// NonVoter reports a peer whose failure needs no warning, such as a replica that
	// a deploy has replaced. It may be nil.
	NonVoter func(id string) bool
}

var _ hclog.Logger = (*RaftLogger)(nil)

// NewRaftLogger returns a logger for raft that writes to l.
func NewRaftLogger(l *slog.Logger) *RaftLogger {
	return &RaftLogger{log: l.With("part", "raft"), limiter: NewLimiter(raftLogInterval)}
}

// raftLogInterval limits how often the same raft error about the same peer is logged.
const raftLogInterval = time.Minute

func (l *RaftLogger) level(level hclog.Level) slog.Level {
	if level >= hclog.Error {
		return slog.LevelWarn
	}
	return slog.LevelDebug
}

// Log implements hclog.Logger.
func (l *RaftLogger) Log(level hclog.Level, msg string, args ...any) {
	to := l.level(level)
	if msg == "failed to accept connection" {
		to = slog.LevelDebug // occurs at every stop, because the underlying transport is closed first
	}
	if msg == "failed to decode incoming command" && strings.Contains(fmt.Sprint(args...), net.ErrClosed.Error()) {
		to = slog.LevelDebug // likewise for its connections
	}
	if id := peerID(args); id != "" && l.NonVoter != nil && l.NonVoter(id) {
		to = slog.LevelDebug
	}
	if !l.log.Enabled(context.Background(), to) {
		return
	}
	for i, a := range args {
		if f, ok := a.(hclog.Format); ok && len(f) > 0 {
			args[i] = fmt.Sprintf(fmt.Sprint(f[0]), f[1:]...)
		}
	}
	if to > slog.LevelDebug {
		ok, skipped := l.limiter.count(msg + peerKey(args))
		if !ok {
			return
		}
		if skipped > 0 {
			args = append(args, "repeated", skipped)
		}
	}
	l.log.Log(context.Background(), to, msg, args...)
}

// peerKey returns a rate-limit key suffix for the peer that a line is about, or "".
func peerKey(args []any) string {
	for i := 0; i+1 < len(args); i += 2 {
		switch args[i] {
		case "peer", "target", "id":
			return fmt.Sprintf(" %v", args[i+1])
		}
	}
	return ""
}

// peerID returns the ID of the peer that replication failed to reach, or "" for other lines.
func peerID(args []any) string {
	if len(args) >= 2 && args[0] == "peer" {
		switch peer := args[1].(type) {
		case raft.Server:
			return string(peer.ID)
		case raft.ServerAddress:
			return string(peer)
		}
	}
	return ""
}

// The remaining methods implement hclog.Logger.

func (l *RaftLogger) Trace(string, ...any)          {}
func (l *RaftLogger) Debug(msg string, args ...any) { l.Log(hclog.Debug, msg, args...) }
func (l *RaftLogger) Info(msg string, args ...any)  { l.Log(hclog.Info, msg, args...) }
func (l *RaftLogger) Warn(msg string, args ...any)  { l.Log(hclog.Warn, msg, args...) }
func (l *RaftLogger) Error(msg string, args ...any) { l.Log(hclog.Error, msg, args...) }
func (l *RaftLogger) IsTrace() bool                 { return false }
func (l *RaftLogger) IsDebug() bool                 { return l.log.Enabled(context.Background(), slog.LevelDebug) }
func (l *RaftLogger) IsInfo() bool                  { return l.IsDebug() }
func (l *RaftLogger) IsWarn() bool                  { return l.IsDebug() }
func (l *RaftLogger) IsError() bool                 { return l.log.Enabled(context.Background(), slog.LevelWarn) }
func (l *RaftLogger) ImpliedArgs() []any            { return l.args }
func (l *RaftLogger) Name() string                  { return l.name }
func (l *RaftLogger) SetLevel(hclog.Level)          {}
func (l *RaftLogger) GetLevel() hclog.Level         { return hclog.Debug }
func (l *RaftLogger) Named(name string) hclog.Logger {
	return l.ResetNamed(strings.Trim(l.name+"."+name, "."))
}

func (l *RaftLogger) With(args ...any) hclog.Logger {
	return &RaftLogger{log: l.log.With(args...), limiter: l.limiter, name: l.name, args: append(append([]any(nil), l.args...), args...)}
}

func (l *RaftLogger) ResetNamed(name string) hclog.Logger {
	return &RaftLogger{log: l.log, limiter: l.limiter, name: name, args: l.args}
}

func (l *RaftLogger) StandardLogger(o *hclog.StandardLoggerOptions) *log.Logger {
	return log.New(l.StandardWriter(o), "", 0)
}

func (l *RaftLogger) StandardWriter(*hclog.StandardLoggerOptions) io.Writer {
	return &lineWriter{emit: func(line string) { l.Log(hclog.Debug, line) }}
}

type lineWriter struct{ emit func(string) }

func (w *lineWriter) Write(b []byte) (int, error) {
	for line := range bytes.Lines(b) {
		w.emit(strings.TrimRight(string(line), "\n"))
	}
	return len(b), nil
}
