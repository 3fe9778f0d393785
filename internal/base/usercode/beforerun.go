package usercode

import (
	"log/slog"
	"time"
)

// runGrace is how long a call waits silently for Run, which another goroutine may be about to call.
const runGrace = 3 * time.Second

// WarnBeforeRun logs advice unless started is closed or stop is called soon. A call that still
// waits for Run by then may be blocking the goroutine that would call it.
func WarnBeforeRun(log *slog.Logger, started <-chan struct{}, key string) (stop func()) {
	select {
	case <-started:
		return func() {}
	default:
	}
	timer := time.AfterFunc(runGrace, func() {
		select {
		case <-started:
		default:
			log.Warn("a call is waiting because Run has not been called: declare start-up work such as a migration with App.Once, or call Run in another goroutine", "key", key)
		}
	})
	return func() { timer.Stop() }
}
