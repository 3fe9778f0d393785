package node

import (
	"log/slog"
	"time"

	"github.com/miwnode/miwnode/node/internal/voters"
)

// How long a starting node waits before the wait becomes a warning.
const (
	advertiseGrace = 45 * time.Second // DNS servers often cache a missing name for 30 s
	clusterGrace   = 5 * time.Minute  // the other replicas may be waiting for a host or an image
)

// warnIf returns the level of a message that needs action only under a condition.
func warnIf(needsAction bool) slog.Level {
	if needsAction {
		return slog.LevelWarn
	}
	return slog.LevelInfo
}

// logOutages warns of voters that have failed. Raft cannot tell those from voters that are
// restarting, so its own messages about peers are logged at debug level.
func (r *reconciler) logOutages(s voters.Cluster) {
	due, ended := r.outages.Update(s, time.Now())
	for _, o := range due {
		msg := "a voter is unavailable: check its process, network and disk, or run miwnode members remove if it is gone for good"
		switch {
		case o.Reachable:
			msg = "a voter is not catching up: check its log, network and disk"
		case o.Announced:
			msg = "a stopped voter has not come back: start it, or run miwnode members remove if it is gone for good"
		}
		var last error
		if run := r.n.raft.Instance.Load(); run != nil {
			last = run.Transport.LastError(o.ID)
		}
		entry, _ := r.n.book.Lookup(o.ID)
		r.n.log.Warn(msg, "member", o.ID, "addr", entry.Addr, "for", time.Since(o.Since).Round(time.Second), "last_error", errText(last))
	}
	for _, id := range ended {
		r.n.log.Info("member is available again", "member", id)
	}
}
