package node

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/loglimit"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/datadir"
)

// confirmLocation clears the Reattached flag once this start has a session and
// no earlier one has. Until then the volume may be a clone whose original still
// holds leases, and a restart on it must not end that session.
func (n *Node) confirmLocation(ctx context.Context) error {
	for n.ident.Reattached() && syncutil.Sleep(ctx, time.Second) == nil {
		if onlyBoot(n.View(), n.ident.ID, n.ident.Boot()) {
			if err := n.ident.ClearReattached(); err != nil {
				n.log.Warn("cannot record the data directory's new device: the next restart waits for the session TTL", "err", err)
			}
			break
		}
	}
	<-ctx.Done()
	return nil
}

// onlyBoot reports whether boot has a session and no other boot of the node has.
func onlyBoot(v *fsm.View, nodeID string, boot uint64) (found bool) {
	for s := range v.Sessions() {
		if s.NodeID == nodeID && !s.Client {
			if s.Boot != boot {
				return false
			}
			found = true
		}
	}
	return found
}

// watchDisk logs disk problems, and resigns leadership while the node cannot
// write. It does no I/O, which could block as the write does.
func (n *Node) watchDisk(ctx context.Context) error {
	limiter, failing := &loglimit.Limiter{Interval: datadir.SlowWriteMemory}, false
	for {
		n.latency.Refresh() // a write may only be waiting for the CPU
		overdue := n.disk.Overdue.Wait()
		s := n.disk.State()
		err := s.WriteErr()
		switch {
		case err != nil && !failing:
			n.log.Error("node is not ready", "err", err)
		case err == nil && failing:
			n.log.Info("disk accepts writes again")
		case err == nil:
			for _, w := range s.Warnings() {
				if kind, _, _ := strings.Cut(w, ":"); limiter.Allow(kind) {
					n.log.Warn(w)
				}
			}
		}
		failing = err != nil
		// A full disk also blocks a write. By the time it counts as blocked, the followers
		// have reported whether their disks accept the same entry.
		if s.Blocked() {
			n.raft.Resign(err)
		}
		next := datadir.CheckInterval
		if failing || s.Pending > 0 {
			next = datadir.DiskPollInterval
		}
		select {
		case <-overdue:
		case <-time.After(next):
		case <-ctx.Done():
			return nil
		}
	}
}

// watchSnapshots replaces a snapshot that has been removed. Without it the node
// could neither restart nor bring a follower up to date.
func (n *Node) watchSnapshots(ctx context.Context) error {
	for syncutil.Sleep(ctx, datadir.CheckInterval) == nil {
		err := n.raft.Snapshots.Check()
		if err != nil {
			n.log.Warn("snapshot is missing; taking a new one", "err", n.snapshots.Record(err))
			err = n.raft.Snapshot(ctx)
		}
		if err != nil {
			err = fmt.Errorf("snapshot is missing and cannot be replaced: %w; make %s a writable directory", err, n.raft.Snapshots.Dir)
		}
		n.snapshots.SetLost(err)
		if _, leads := n.raft.Leading(); leads && err != nil && ctx.Err() == nil {
			_ = n.transferLeadership(ctx, "") // retried after the next check
		}
	}
	return nil
}
