package server

import (
	"errors"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/internal/guard"
	"github.com/miwnode/miwnode/internal/hook/runwatch"
)

func TestCrontab_GuardDeadlineInterruptsTheRun(t *testing.T) {
	for _, status := range []guard.Status{{}, {Code: 1}, {Code: -1, Signal: syscall.SIGTERM}} {
		for reason, want := range map[guard.Reason]bool{guard.ReasonDeadline: true, guard.ReasonExited: false} {
			status.Reason = reason
			if err := entryOutcome(status); errors.Is(err, runwatch.ErrInterrupted) != want {
				t.Errorf("%v: got %v", status, err)
			}
		}
	}
}
