package runtimetest

import (
	"encoding/json"
	"log/slog"
	"sync"
	"testing"
	"time"
)

// Patience is the timeout for events that a test expects. It is long because test machines are
// busy.
const Patience = 60 * time.Second

// Log collects log records for a test to inspect.
type Log struct {
	t *testing.T

	mu      sync.Mutex
	records []record
	changed chan struct{} // closed at the next record
}

type record struct {
	Msg    string `json:"msg"`
	Worker string `json:"worker"`
	Stream string `json:"stream"`
}

// NewLog returns an empty Log.
func NewLog(t *testing.T) *Log { return &Log{t: t, changed: make(chan struct{})} }

// Logger returns a logger for the named worker.
func (l *Log) Logger(name string) *slog.Logger {
	return slog.New(slog.NewJSONHandler(l, nil)).With(slog.String("worker", name))
}

// Write implements io.Writer. Each call must pass one record of a JSON handler.
func (l *Log) Write(b []byte) (int, error) {
	var r record
	if err := json.Unmarshal(b, &r); err != nil {
		return 0, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.records = append(l.records, r)
	close(l.changed)
	l.changed = make(chan struct{})
	return len(b), nil
}

// Lines returns the messages logged so far for the named worker, both its output and the
// runtime's messages about it.
func (l *Log) Lines(name string) (lines []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range l.records {
		if r.Worker == name {
			lines = append(lines, r.Msg)
		}
	}
	return lines
}

// Stream returns the lines that the named worker has written to a stream so far.
func (l *Log) Stream(name, stream string) (lines []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range l.records {
		if r.Worker == name && r.Stream == stream {
			lines = append(lines, r.Msg)
		}
	}
	return lines
}

// Await waits until the named worker has written line.
func (l *Log) Await(name, line string) {
	l.t.Helper()
	l.AwaitCount(name, line, 1)
}

// AwaitCount waits until the named worker has written line n times.
func (l *Log) AwaitCount(name, line string, n int) {
	l.t.Helper()
	limit := time.After(Patience)
	for {
		l.mu.Lock()
		changed := l.changed
		l.mu.Unlock()
		got := 0
		for _, written := range l.Lines(name) {
			if written == line {
				got++
			}
		}
		if got >= n {
			return
		}
		select {
		case <-changed:
		case <-limit:
			l.t.Fatalf("%s has written %q %d times, want %d: %q", name, line, got, n, l.Lines(name))
		}
	}
}
