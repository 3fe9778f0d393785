package service

import (
	"os"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/internal/base/asynclog"
)

// RepeatSignalWindow is the time within which a repeated signal counts as the first one.
// timeout(1) and similar tools signal a process and then its process group.
const RepeatSignalWindow = time.Second

// exitLogTimeout is how long an immediate exit waits for the log.
const exitLogTimeout = 200 * time.Millisecond

// awaitSignals starts a graceful shutdown at the first signal and exits at the second, in
// which case the guard stops the commands. During a shutdown with another cause, the first
// signal exits. It reports whether a signal arrived.
func (s *Service) awaitSignals(signals <-chan os.Signal, shutDown func(), stopped <-chan struct{}) bool {
	var first time.Time
	for {
		select {
		case sig := <-signals:
			if !s.ShuttingDown() && first.IsZero() {
				first = time.Now()
				s.Log.Info("shutting down: draining and handing over work; a second signal exits immediately", "signal", sig.String())
				shutDown()
			} else if time.Since(first) >= RepeatSignalWindow {
				s.Log.Warn("exiting on a second signal")
				asynclog.Wait(s.Log, exitLogTimeout)
				os.Exit(128 + int(sig.(syscall.Signal)))
			}
		case <-stopped:
			return !first.IsZero()
		}
	}
}
