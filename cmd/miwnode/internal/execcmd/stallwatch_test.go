package execcmd

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/base/stall"
)

// unkillable is a process that exits only when it is closed.
type unkillable chan struct{}

func (p unkillable) Done() <-chan struct{}  { return p }
func (unkillable) Stop(time.Duration) error { return nil }

func TestStallWatch_ReportsACommandThatSurvives(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, err := newStallWatch(2 * time.Second)
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close()
		p, reports := make(unkillable), 0
		w.Start(t.Context(), p, time.Second, func(context.Context, string) error {
			if reports++; reports == 1 {
				return errors.New("no quorum")
			}
			return nil
		})
		time.AfterFunc(time.Minute, func() { close(p) })
		if err := w.Err(); !errors.Is(err, stall.Err) || reports != 2 {
			t.Errorf("got %v after %d reports, want a stall after 2", err, reports)
		}
	})
}
