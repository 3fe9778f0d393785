//go:build linux

package guard

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
)

// A canceled Spawn returns only when the command is gone or will never start.
func TestSpawn_CancelWaitsForTheCommand(t *testing.T) {
	report := func(m message) func(*Process) { return func(p *Process) { p.guard.handleMessage(nil, m) } }
	started := report(message{Started: &startedMessage{Run: 1}})
	guardDied := func(p *Process) { p.end(Status{Reason: ReasonGuardDied}) }
	for name, events := range map[string][]func(*Process){
		"refused":                  {report(message{Refused: &refusedMessage{Run: 1}})},
		"started":                  {started, report(message{Ended: &endedMessage{Run: 1}})},
		"guard died":               {guardDied},
		"started, then guard died": {started, guardDied},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := &Process{run: 1, started: make(chan error, 1), done: make(chan struct{})}
				p.guard = &Guard{procs: map[uint64]*Process{1: p}}
				ctx, cancel := context.WithCancel(t.Context())
				cancel()
				result := make(chan error, 1)
				go func() { result <- p.awaitStart(ctx) }()
				for i, event := range events {
					if synctest.Wait(); len(result) > 0 {
						t.Fatalf("returned after %d of %d events", i, len(events))
					}
					event(p)
				}
				if err := <-result; !errors.Is(err, context.Canceled) {
					t.Errorf("error %v, want context.Canceled", err)
				}
			})
		})
	}
}
