package logging

import (
	"log"
	"log/slog"
	"strings"
	"time"
)

// gossipSayInterval is how often memberlist's complaint of one kind is written:
// anybody who reaches the port can make it complain of each packet.
const gossipSayInterval = time.Minute

// NewGossipLogger turns memberlist's *log.Logger into slog: its own levels stand
// in brackets; what it calls an error is a hint here, since gossip decides nothing.
func NewGossipLogger(l *slog.Logger) *log.Logger {
	l = l.With("part", "gossip")
	rare := NewLimiter(gossipSayInterval)
	return log.New(&lineWriter{emit: func(line string) {
		complaint := strings.HasPrefix(line, "[ERR]")
		if i := strings.Index(line, "memberlist: "); i >= 0 {
			line = line[i+len("memberlist: "):]
		}
		if !complaint {
			l.Debug(line)
			return
		}
		ok, skipped := rare.count(complaintKind(line))
		switch {
		case !ok:
		case skipped > 0:
			l.Info(line, "repeated", skipped)
		default:
			l.Info(line)
		}
	}}, "", 0)
}

// complaintKind is what the complaint has in common with others of its kind. One
// about what came from outside says where from and quotes it, and a stranger
// can make up both.
func complaintKind(line string) string {
	kind, _, outside := strings.Cut(line, " from=")
	if !outside {
		return line
	}
	if i := strings.IndexAny(kind, `"0123456789`); i >= 0 {
		kind = kind[:i]
	}
	return kind
}
