package logging

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/base/loglimit"
	"github.com/miwnode/miwnode/internal/platform/sockerr"
)

// RaftLogger is an hclog.Logger that writes to slog. Raft logs routine events at info and warn
// level, so only its errors can become warnings. Everything else is logged at debug level or
// dropped.
type RaftLogger struct {
	log     *slog.Logger
	limiter *loglimit.Limiter // limits the errors that raft repeats at every retry
	name    string
	args    []any
}

var _ hclog.Logger = (*RaftLogger)(nil)

// NewRaftLogger returns a logger for raft that writes to l.
func NewRaftLogger(l *slog.Logger) *RaftLogger {
	return &RaftLogger{log: l.With("part", "raft"), limiter: &loglimit.Limiter{Interval: raftLogInterval}}
}

// raftLogInterval limits how often the same raft error about the same peer is logged.
const raftLogInterval = time.Minute

// errorLevel returns the level for a line that raft logs as an error.
func errorLevel(msg string, args []any) slog.Level {
	switch msg {
	case "failed to accept connection": // occurs at every stop, because the underlying transport is closed first
		return slog.LevelDebug
	case "failed to decode incoming command", "failed to flush response":
		if connectionEnded(fmt.Sprint(args...)) {
			return slog.LevelDebug
		}
	case "failed to persist vote":
		if slices.Contains(args, any(raft.ErrRaftShutdown)) { // the node stopped during an election
			return slog.LevelDebug
		}
	case "failed to get log":
		if slices.Contains(args, any(raft.ErrLogNotFound)) { // the follower gets a snapshot instead
			return slog.LevelDebug
		}
	case "failed to send snapshot to": // the end that is at fault, if any, logs the cause
		return slog.LevelInfo
	}
	if len(args) > 0 && (args[0] == "peer" || args[0] == "target") {
		// Calls to a peer fail at each of its restarts. The node warns if a voter stays
		// unavailable, or if no leader is elected.
		return slog.LevelDebug
	}
	return slog.LevelWarn
}

// connectionEnded reports whether an error says that either end of a connection has gone. It
// compares text, because raft's decoder does not wrap the errors of its reader.
func connectionEnded(text string) bool {
	causes := sockerr.WithNative(net.ErrClosed, raft.ErrTransportShutdown, io.EOF, syscall.ECONNRESET, syscall.EPIPE, syscall.ETIMEDOUT, syscall.EHOSTUNREACH, syscall.EHOSTDOWN)
	return slices.ContainsFunc(causes, func(cause error) bool { return strings.Contains(text, cause.Error()) })
}

// Log implements hclog.Logger.
func (l *RaftLogger) Log(level hclog.Level, msg string, args ...any) {
	to := slog.LevelDebug
	if level >= hclog.Error {
		to = errorLevel(msg, args)
	}
	if !l.log.Enabled(context.Background(), to) {
		return
	}
	for i, a := range args {
		if f, ok := a.(hclog.Format); ok && len(f) > 0 {
			args[i] = fmt.Sprintf(fmt.Sprint(f[0]), f[1:]...)
		} else if i%2 == 0 && a == slog.TimeKey { // a parser would take it for the record's timestamp
			args[i] = "duration"
		}
	}
	if to > slog.LevelDebug {
		skipped, ok := l.limiter.Check(msg + peerKey(args))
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
