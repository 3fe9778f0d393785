package command

import (
	"errors"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/internal/guard"
	"github.com/miwnode/miwnode/internal/shared/work"
)

func TestExitError_GuardDeadlineInterruptsTheRun(t *testing.T) {
	for _, status := range []guard.Status{{}, {Code: 1}, {Code: -1, Signal: syscall.SIGTERM}} {
		for reason, want := range map[guard.Reason]bool{guard.ReasonDeadline: true, guard.ReasonExited: false} {
			status.Reason = reason
			if err := exitError(t.Context(), status, false); errors.Is(err, work.ErrInterrupted) != want {
				t.Errorf("%v: got %v", status, err)
			}
		}
	}
}
