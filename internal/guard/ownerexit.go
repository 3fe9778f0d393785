//go:build linux

package guard

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"golang.org/x/sys/unix"
)

// ownerExit records how the node exited.
type ownerExit struct {
	pipeEnded  bool
	exited     bool          // reported by the pidfd
	at         time.Duration // when the guard saw the exit
	deadline   time.Duration // deadline for the remaining work; 0 for none
	terminated time.Duration // when SIGTERM was received; 0 if never
	killed     int           // commands that the node left running
	cancel     context.CancelFunc
}

// killAll starts killing all commands after the node has died.
func (s *supervisor) killAll(now time.Duration) {
	s.stage = stageKilling
	s.ownerExit.at, s.ownerExit.deadline = now, 0
	s.ownerExit.killed = len(s.runs)
	for _, r := range s.runs {
		unix.Kill(-r.pid, unix.SIGKILL)
	}
	clear(s.runs) // there is no node to report their exits to
	clear(s.ending)
	clear(s.leaders)
	clear(s.unwatched)
	s.retryWait, s.retryAt = retryFirst, now+retryFirst
}

// applyTermDeadline bounds the remaining work once SIGTERM has been received.
func (s *supervisor) applyTermDeadline(now time.Duration) {
	exit := &s.ownerExit
	if exit.terminated == 0 {
		return
	}
	exit.deadline = max(exit.terminated, exit.at) + termGrace
	if now >= exit.deadline && exit.cancel != nil {
		exit.cancel()
	}
}

// closeSession closes the node's session. It may only be called once the node is dead and all
// its commands are gone.
func (s *supervisor) closeSession() {
	s.retryAt = 0
	s.unlockDataDir()
	took := (BootTime() - s.ownerExit.at).Round(time.Microsecond)
	if s.feed == nil || s.feed.Session == nil {
		if s.ownerExit.killed > 0 {
			s.log(slog.LevelWarn, "node process died: its commands are gone", "commands", fmt.Sprint(s.ownerExit.killed), "took", took.String())
		}
		s.stage = stageDone
		return
	}
	s.log(slog.LevelWarn, "node process died: its commands are gone, closing its session", "commands", fmt.Sprint(s.ownerExit.killed), "took", took.String())
	s.stage = stageClosing
	session := Session(*s.feed.Session)
	ctx, cancel := context.WithTimeout(context.Background(), max(0, s.ownerExit.at+session.TTL-BootTime()))
	s.ownerExit.cancel = cancel
	died := s.ownerExit.at
	go func() {
		defer cancel()
		tries, err := closeUntil(ctx, session)
		if err != nil {
			s.log(slog.LevelError, "gave up closing the dead owner's session; it will expire by TTL", "tries", fmt.Sprint(tries), "error", err.Error())
			s.signals.closed.Store(2)
		} else {
			s.log(slog.LevelInfo, "closed the dead owner's session", "tries", fmt.Sprint(tries), "after", (BootTime() - died).Round(time.Microsecond).String())
			s.signals.closed.Store(1)
		}
		s.wakeLoop()
	}()
}

// unlockDataDir releases the data directory for the node's next start, once no command is
// left.
func (s *supervisor) unlockDataDir() {
	if s.dataDir == nil || !s.journal.close() {
		return // a write is blocked; the lock is released when this process exits
	}
	s.dataDir.close()
	s.dataDir = nil
}
