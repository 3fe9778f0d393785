package logging

import (
	"log"
	"log/slog"
	"strings"
	"time"
)

// gossipLogInterval is how often memberlist's complaint of one kind is written:
// anybody who reaches the port can make it complain of each packet.
const gossipLogInterval = time.Minute

// NewGossipLogger turns memberlist's *log.Logger into slog: its own levels stand
// in brackets; what it calls an error is a hint here, since gossip decides nothing.
func NewGossipLogger(l *slog.Logger) *log.Logger {
	l = l.With("part", "gossip")
	limiter := NewLimiter(gossipLogInterval)
	return log.New(&lineWriter{emit: func(line string) {
		isError := strings.HasPrefix(line, "[ERR]")
		if i := strings.Index(line, "memberlist: "); i >= 0 {
			line = line[i+len("memberlist: "):]
		}
		if !isError {
			l.Debug(line)
			return
		}
		ok, skipped := limiter.count(errorKind(line))
		switch {
		case !ok:
		case skipped > 0:
			l.Info(line, "repeated", skipped)
		default:
			l.Info(line)
		}
	}}, "", 0)
}

// errorKind is what the complaint has in common with others of its kind. One
// about what came from outside says where from and quotes it, and a stranger
// can make up both.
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
