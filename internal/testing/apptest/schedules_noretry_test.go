// The tests of this file run in a bubble.

package apptest

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

func TestNoRetry_WrapsTheError(t *testing.T) {
	cause := &fs.PathError{Op: "open", Path: "report.csv", Err: fs.ErrNotExist}
	err := miwnode.NoRetry(cause)
	if got, _ := errors.AsType[*fs.PathError](err); got != cause || !errors.Is(err, fs.ErrNotExist) || err.Error() != "open report.csv: file does not exist" {
		t.Errorf("NoRetry hides or changes the error: %v", err)
	}
	if err := miwnode.NoRetry(nil); err != nil {
		t.Errorf("NoRetry(nil) is %v", err)
	}
}

func TestNoRetry_EndsTheRetriesOfOneDueTime(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	plain := errors.New("no such tenant")
	final := miwnode.NoRetry(plain)
	cases := map[string]struct {
		work func(ctx context.Context, attempt int) error
		want string // the attempts of two due times, and the last detail
	}{
		"plain":   {func(context.Context, int) error { return plain }, "[1 2 3 1 2 3] no such tenant"},
		"final":   {func(context.Context, int) error { return final }, "[1 1] no such tenant"},
		"wrapped": {func(context.Context, int) error { return fmt.Errorf("send: %w", errors.Join(final)) }, "[1 1] send: no such tenant"},
		"second":  {func(_ context.Context, attempt int) error { return []error{plain, final}[attempt-1] }, "[1 2 1 2] no such tenant"},
		"timeout": {func(ctx context.Context, _ int) error { <-ctx.Done(); return final }, "[1 1] timed out after 1s: context deadline exceeded"},
	}
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		deploy(c, func(_ int, app *miwnode.App) {
			for name, tc := range cases {
				app.Schedule(name, "* * * * *", func(ctx context.Context, r miwnode.ScheduleRun) error { return tc.work(ctx, r.Attempt) },
					func(c *miwnode.ScheduleConfig) { c.Retries, c.RetryLost, c.Timeout = 2, 2, time.Second })
			}
		})
		time.Sleep(170*time.Second - c.Elapsed())
		for name, tc := range cases {
			s, _ := schedule.Describe(c.Node(0).View(), name)
			var attempts []uint32
			for r := range s.Job.Recent() {
				attempts = append(attempts, r.Scheduled.Attempt)
			}
			if got := fmt.Sprint(attempts, " ", s.Last.Detail); got != tc.want || s.Last.Outcome != "failed" {
				t.Errorf("%s has %s with %q, want failed with %q", name, s.Last.Outcome, got, tc.want)
			}
		}
	})
}
