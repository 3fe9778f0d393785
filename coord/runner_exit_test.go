package coord_test

import (
	"io"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/testing/coordtest"
)

// A stuck run must not outlive its lease because nobody reads standard error.
func TestStuck_ExitsWithBlockedStderr(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		unread, stderr := io.Pipe()
		_, log := io.Pipe()
		a, b := w.Join("a"), w.Join("b")
		var o observer
		hang := make(chan struct{})
		ra := run(t, coord.NewRunner(a, "k", hanging(&o, "a", hang), func(c *coord.RunnerConfig) {
			c.Logger = slog.New(slog.NewTextHandler(log, nil))
			c.Stuck.SetStderr(stderr)
			c.Stuck.Exit = func(int) {
				o.kill("a")
				a.Crash()
				unread.Close()
			}
		}))
		synctest.Wait()
		rb := run(t, coord.NewRunner(b, "k", noted(&o, "b")))
		equal(t, w.Revoke("k"), nil, "Revoke")
		time.Sleep(30 * time.Second)
		equal(t, len(o.of("k")), 2, "runs")
		o.check(t)
		unread.Close()
		log.Close()
		close(hang)
		_, _ = ra.stop(), rb.stop()
	})
}
