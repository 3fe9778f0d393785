package logging

import (
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// A connection that this node closed causes no warning, but a broken one does.
func TestRaftLogger_ClosedConnections(t *testing.T) {
	var out strings.Builder
	l := NewRaftLogger(slog.New(slog.NewTextHandler(&out, nil)))
	l.Error("failed to decode incoming command", "error", &net.OpError{Op: "read", Net: "tcp", Err: net.ErrClosed})
	if out.Len() > 0 {
		t.Errorf("got %q", out.String())
	}
	l.Error("failed to decode incoming command", "error", errors.New("bad type"))
	if !strings.Contains(out.String(), `level=WARN msg="failed to decode incoming command" part=raft error="bad type"`) {
		t.Errorf("got %q", out.String())
	}
}

func TestErrorLevel(t *testing.T) {
	for _, tt := range []struct {
		msg  string
		args []any
		want slog.Level
	}{
		{"failed to decode incoming command", []any{"error", errors.New("msgpack decode error [pos 9]: read tcp: connection reset by peer")}, slog.LevelDebug},
		{"failed to decode incoming command", []any{"error", errors.New("transport shutdown")}, slog.LevelDebug},
		{"failed to flush response", []any{"error", errors.New("write: broken pipe")}, slog.LevelDebug},
		{"failed to heartbeat to", []any{"peer", "n2", "error", errors.New("connection refused")}, slog.LevelDebug},
		{"failed to send snapshot to", []any{"peer", "n2", "error", errors.New("i/o timeout")}, slog.LevelInfo},
		{"failed to persist vote", []any{"error", raft.ErrRaftShutdown}, slog.LevelDebug},
		{"failed to persist vote", []any{"error", errors.New("no space left on device")}, slog.LevelWarn},
		{"failed to get log", []any{"index", 1, "error", raft.ErrLogNotFound}, slog.LevelDebug},
		{"failed to get log", []any{"index", 1, "error", errors.New("input/output error")}, slog.LevelWarn},
		{"failed to restore snapshot", []any{"error", errors.New("unexpected EOF")}, slog.LevelWarn},
		{"failed to open snapshot", []any{"id", "2-9", "error", errors.New("CRC mismatch")}, slog.LevelWarn},
	} {
		if got := errorLevel(tt.msg, tt.args); got != tt.want {
			t.Errorf("%s %v: got %v, want %v", tt.msg, tt.args, got, tt.want)
		}
	}
}

func TestRaftLogger_KeepsTheTimestamp(t *testing.T) {
	var out strings.Builder
	l := NewRaftLogger(slog.New(slog.NewJSONHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug})))
	l.Warn("failed to contact", "server-id", "time", "time", 5)
	if !strings.Contains(out.String(), `"server-id":"time","duration":5`) {
		t.Errorf("got %q", out.String())
	}
}
