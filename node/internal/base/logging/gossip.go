package logging

import (
	"log"
	"log/slog"
	"net"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/base/loglimit"
)

// gossipLogInterval limits how often each kind of memberlist error is logged. Anyone who can
// reach the port can cause one error per packet.
const gossipLogInterval = time.Minute

// NewGossipLogger returns a logger for memberlist that writes to l. Lines with the prefix
// "[ERR]" are rate-limited and logged at info level, since gossip decides nothing. All other
// lines are logged at debug level.
func NewGossipLogger(l *slog.Logger) *log.Logger {
	l = l.With("part", "gossip")
	limiter := &loglimit.Limiter{Interval: gossipLogInterval}
	return log.New(&lineWriter{emit: func(line string) {
		isError := strings.HasPrefix(line, "[ERR]")
		if i := strings.Index(line, "memberlist: "); i >= 0 {
			line = line[i+len("memberlist: "):]
		}
		if !isError || strings.Contains(line, "transport is closed") || strings.Contains(line, net.ErrClosed.Error()) { // a probe may outlast the node
			l.Debug(line)
			return
		}
		skipped, ok := limiter.Check(errorKind(line))
		switch {
		case !ok:
		case skipped > 0:
			l.Info(line, "repeated", skipped)
		default:
			l.Info(line)
		}
	}}, "", 0)
}

// errorKind returns the rate-limit key of an error line. An error about remote input names the
// sender and quotes the input. The sender controls both, so they are left out of the key.
func errorKind(line string) string {
	kind, _, remote := strings.Cut(line, " from=")
	if !remote {
		return line
	}
	if i := strings.IndexAny(kind, `"0123456789`); i >= 0 {
		kind = kind[:i]
	}
	return kind
}
