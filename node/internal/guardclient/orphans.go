package guardclient

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/guard"
)

// orphanTimeout limits the time to kill and await the orphans of an earlier start.
const orphanTimeout = 5 * time.Second

// orphanCheck caches whether processes of earlier starts may still be running.
type orphanCheck struct {
	mu   sync.Mutex // held during the check
	done bool
	none bool
}

// RestartProved reports whether every process of the node's earlier starts has exited: the
// kernel and the data directory are the same, and no spawned command remains.
func (c *Client) RestartProved(context.Context) bool {
	ok, why := c.Ident.SameHost()
	l := &c.orphans
	l.mu.Lock()
	defer l.mu.Unlock()
	if !ok {
		if s, live := c.View().NodeSession(c.Ident.ID); live && s.Boot < c.Ident.Boot() && !l.done {
			l.done = true
			c.Log.Info("cannot prove that the previous process has exited: waiting for its session to expire", "why", why)
		}
		return false
	}
	if !l.done {
		l.done = true
		left, err := killOrphans(c.Cfg.DataDir, orphanTimeout)
		l.none = err == nil && len(left) == 0
		if !l.none {
			c.Log.Warn("commands of an earlier start may still be running: waiting for its session to expire", "left", len(left), "err", err)
		}
	}
	return l.none
}

// killOrphans kills the processes that earlier starts left, and waits for them to exit.
func killOrphans(dir string, limit time.Duration) ([]guard.Orphan, error) {
	left, err := guard.KillOrphans(dir, limit)
	if errors.Is(err, guard.ErrUnsupported) {
		return nil, nil // no guard, so nothing was spawned through one
	}
	return left, err
}
