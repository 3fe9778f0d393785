package service

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// scriptedNode returns one element of results from each call of ReadyErr, and then repeats the last.
type scriptedNode struct{ results []error }

func (n *scriptedNode) Ready() <-chan struct{} { return nil }

func (n *scriptedNode) ReadyErr() error {
	err := n.results[0]
	if len(n.results) > 1 {
		n.results = n.results[1:]
	}
	return err
}

func TestNotifier(t *testing.T) {
	const waiting, ready, stopping = "EXTEND_TIMEOUT_USEC=90000000\nSTATUS=not ready: alone", "READY=1\nSTATUS=ready", "STATUS=shutting down"
	alone := fsm.Errorf(fsm.CodeNotReady, "alone")
	for name, tt := range map[string]struct {
		results            []error
		failures, warnings int
		want               []string
	}{
		"extends the timeout until ready": {results: []error{alone, alone, nil}, want: []string{waiting, waiting, ready, stopping}},
		"reports a later outage once":     {results: []error{nil, alone, alone, nil}, want: []string{ready, "STATUS=not ready: alone", ready, stopping}},
		"retries and warns once":          {results: []error{nil}, failures: 3, warnings: 1, want: []string{ready, stopping}},
		"keeps the reason on one line":    {results: []error{nil, errors.New("a\nMAINPID=1\x00\xffb")}, want: []string{ready, "STATUS=not ready: a MAINPID=1 b", stopping}},
		"cuts a long reason": {
			results: []error{nil, errors.New("a" + strings.Repeat("é", 5000))},
			want:    []string{ready, "STATUS=not ready: a" + strings.Repeat("é", 1499), stopping},
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				var log strings.Builder
				var got []string
				notifier{&scriptedNode{tt.results}, slog.New(slog.NewTextHandler(&log, nil)), func(message string) error {
					if tt.failures--; tt.failures >= 0 {
						return errors.New("connection refused")
					}
					got = append(got, message)
					return nil
				}}.run(ctx)
				if !slices.Equal(got, tt.want) || strings.Count(log.String(), "WARN") != tt.warnings {
					t.Errorf("sent %q and logged %q, want %q and %d warnings", got, &log, tt.want, tt.warnings)
				}
			})
		})
	}
}
