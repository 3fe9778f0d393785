package service

import (
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/internal/base/asynclog"
)

// RepeatSignalWindow is the time within which a repeated signal counts as the first one.
// timeout(1) and similar tools signal a process and then its process group.
const RepeatSignalWindow = time.Second

// exitLogTimeout is how long an immediate exit waits for the log.
const exitLogTimeout = 200 * time.Millisecond

// SurviveHangups keeps SIGHUP from ending the process, for as long as that runs. It does not ignore
// the signal, because child processes would inherit that, and the program may handle it too.
func SurviveHangups(log *slog.Logger) {
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	go func() {
		for range hangups {
			log.Info("continuing after SIGHUP; SIGINT or SIGTERM shuts down")
		}
	}()
}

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
