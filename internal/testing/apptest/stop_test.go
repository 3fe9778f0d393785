// The tests of this file run in a bubble.

package apptest

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/miwtest"
)

func TestStoppingRun_ErrorIsLoggedUnlessItIsTheCancellation(t *testing.T) {
	t.Parallel()
	tooLarge := make([]byte, 70000)
	for name, tc := range map[string]struct {
		afterDrain func(context.Context, *miwnode.Lease) error
		want       string // in one warning for each kind of work
	}{
		"refused checkpoint": {func(ctx context.Context, l *miwnode.Lease) error { return l.Checkpoint(ctx, tooLarge) }, "70000 bytes"},
		"joined with the cause": {func(ctx context.Context, _ *miwnode.Lease) error {
			<-ctx.Done()
			return fmt.Errorf("stop: %w", errors.Join(context.Cause(ctx), errors.New("disk full")))
		}, "disk full"},
		"cancelled checkpoint": {func(ctx context.Context, l *miwnode.Lease) error {
			<-ctx.Done()
			return l.Checkpoint(ctx, nil)
		}, `error="checkpoint`},
		"own timeout": {func(context.Context, *miwnode.Lease) error { return context.DeadlineExceeded }, "deadline exceeded"},
		"cancellation": {func(ctx context.Context, _ *miwnode.Lease) error {
			<-ctx.Done()
			return errors.Join(fmt.Errorf("query: %w", ctx.Err()), context.Cause(ctx), http.ErrServerClosed)
		}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			var log lines
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
				work := func(ctx context.Context, l *miwnode.Lease) error {
					<-l.Draining()
					return tc.afterDrain(ctx, l)
				}
				deploy(c, func(_ int, app *miwnode.App) {
					app.Singleton("mailer", work)
					app.Group("shards", []string{"a"}, func(ctx context.Context, _ string, l *miwnode.Lease) error { return work(ctx, l) })
					app.Schedule("report", "@every 5s", func(ctx context.Context, r miwnode.ScheduleRun) error { return work(ctx, r.Lease) })
					app.Worker("indexer", func(ctx context.Context, r miwnode.WorkerRun) error { return work(ctx, r.Lease) })
				})
				time.Sleep(15 * time.Second)
				c.Stop(0)
				synctest.Wait() // the log is asynchronous
				failed := lines{all: log.with("run failed")}
				if got := failed.with(tc.want); tc.want == "" && len(got) != 0 || tc.want != "" && len(got) != 4 {
					t.Errorf("warnings: %q", log.with("level=WARN"))
				}
			}, log.asLog, func(c *miwtest.Config) { c.Nodes = 1 })
		})
	}
}
