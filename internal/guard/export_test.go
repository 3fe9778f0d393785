//go:build linux

package guard

import (
	"context"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"time"

	"golang.org/x/sys/unix"
)

// Hedge exposes the call scheduling of the RPC closer.
func Hedge(ctx context.Context, peers []Peer, delay time.Duration, ask func(context.Context, Peer) error) error {
	return hedge(ctx, peers, delay, ask)
}

// CloseOnce calls the session's closer once.
func CloseOnce(ctx context.Context, s Session) error {
	c, err := closerOf(s)
	if err != nil {
		return err
	}
	return c(ctx, s)
}

// StderrLogger returns the logger that a guard uses after the death of an owner with the given
// logger.
func StderrLogger(l *slog.Logger, s io.Writer) *slog.Logger { return styleOf(l).logger(s) }

// Stat is what ParseStat finds.
type Stat struct {
	PID, PPID, PGID, SID int
	Start                uint64
	State                byte
}

// ParseStat parses a line of /proc/PID/stat.
func ParseStat(b []byte) (Stat, error) {
	p, err := parseStat(b)
	return Stat{p.pid, p.ppid, p.pgid, p.sid, p.start, p.state}, err
}

// ParseRuns parses a runs file and returns the number of live runs.
func ParseRuns(b []byte, mark, boot string) (int, error) {
	r, err := parseRuns(b, mark, boot)
	return len(r), err
}

// CutFrame returns the number of bytes after the first frame, or -1 if the frame is
// incomplete.
func CutFrame(b []byte) (int, error) {
	_, rest, ok, err := cutFrame(b)
	if !ok {
		return -1, err
	}
	return len(rest), err
}

// SendSession returns a session as the guard receives it.
func SendSession(s Session) (Session, error) {
	b, err := appendFrame(nil, message{Feed: &feedMessage{Session: (*rawSession)(&s)}})
	if err != nil {
		return Session{}, err
	}
	m, _, _, err := cutFrame(b)
	if err != nil {
		return Session{}, err
	}
	return Session(*m.Feed.Session), nil
}

// WithRun builds a command's environment.
func WithRun(env []string, mark string, run uint64) []string { return withRun(env, mark, run) }

// Carries reports whether a value of MIW_RUN names a run.
func Carries(value, mark string, run uint64) bool {
	m := processMatcher{mark: mark}
	if run != 0 {
		m.runs = map[uint64]record{run: {}}
	}
	return m.matches([]byte(value))
}

// OverdueThenFed makes a guard see, in one step, a StopAt that has passed and a feed that
// extends it. It reports whether the command was stopped.
func OverdueThenFed(pid int) (stopping bool, err error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false, err
	}
	defer unix.Close(pair[1])
	s, err := openSupervisor(pair[0], -1)
	if err != nil {
		return false, err
	}
	defer s.control.close()
	defer closeFiles([]int{s.timer.fd, s.wake, s.exits, s.null})
	s.watchdog.retryAt = BootTime() + time.Hour
	now := BootTime()
	s.feed = &feedMessage{StopAt: now - 1, KillAt: now + time.Minute}
	r := &run{id: 1, pid: pid}
	s.runs[1], s.leaders[pid] = r, r
	if err := s.timer.set(s.nextDeadline()); err != nil {
		return false, err
	}
	b, err := appendFrame(nil, message{Feed: &feedMessage{Seq: 1, StopAt: now + time.Minute, KillAt: now + time.Minute}})
	if err != nil {
		return false, err
	}
	if _, err := unix.Write(pair[1], b); err != nil {
		return false, err
	}
	s.step(s.poll())
	if r.stopping {
		return true, nil
	}
	// Without the feed, the same step stops the command.
	s.feed.StopAt = now - 1
	s.feed.KillAt = now + time.Minute
	s.step(s.poll0())
	if !r.stopping {
		return false, unix.EINVAL
	}
	return false, nil
}

// KillsSilentGuard reports whether the node kills a guard process that misses three checks.
func KillsSilentGuard(cmd *exec.Cmd, killAt time.Duration) bool {
	g := &Guard{cfg: Config{Logger: slog.New(slog.DiscardHandler)}, feeds: feeds{acked: &feedMessage{KillAt: killAt}, unackedSince: 1}}
	l := &link{pid: cmd.Process.Pid, cmd: cmd}
	for range 3 {
		g.checkHung(l)
	}
	return l.killed.Load()
}

// HandshakeWithSilentGuard performs the handshake with a guard that never responds.
func HandshakeWithSilentGuard(within time.Duration) error {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	ours, theirs := os.NewFile(uintptr(pair[0]), "guard"), os.NewFile(uintptr(pair[1]), "node")
	defer ours.Close()
	defer theirs.Close()
	conn, err := net.FileConn(ours)
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = (&link{conn: conn.(*net.UnixConn)}).handshake(&initMessage{}, within)
	return err
}

func (s *supervisor) poll0() map[int]bool { return map[int]bool{} }
