package node

import (
	"context"
	"slices"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/base/crashlog"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
	"github.com/miwnode/miwnode/transport"
)

// readLastPanic returns the key of the work whose panic has ended the previous process on this data directory,
// or "". It has the traceback of this process kept for the next one.
func (n *Node) readLastPanic() string {
	path := n.core.DataDir.Path(datadir.CrashFile)
	key := crashlog.Take(path, time.Now())
	if n.core.Cfg.Network == transport.OS() { // a simulated node has no process
		if err := crashlog.Capture(path); err != nil {
			n.core.Log.Warn("cannot keep the traceback of a crash, so a workload that panics takes longer to find", "err", err)
		}
	}
	if key != "" {
		n.core.Log.Warn("the previous process ended with a panic in a goroutine of this work", "key", key)
	}
	return key
}

// voterCheckInterval is how often the leader checks the voters while suspects wait.
const voterCheckInterval = 100 * time.Millisecond

// resumeSuspects is a leader task. It ends the wait of a workload that kills its process, once the quorum
// can spare a voter or the wait has reached its limit. Mere suspects, which wait in state version 16, are resumed at once.
func (n *Node) resumeSuspects(ctx context.Context, term uint64) error {
	wake, unwatch := n.Watch(fsm.GroupsTopic)
	defer unwatch()
	var (
		timed    *fsm.CrashSearch
		deadline time.Time
	)
	for {
		var recheck <-chan time.Time
		v := n.View()
		if search := v.CrashSearch(); search.Waits() {
			if search != timed {
				timed, deadline = search, time.Now().Add(search.TimeLeft(v))
			}
			if search.Culprit == "" || !n.awaitsVoter(v) || !time.Now().Before(deadline) {
				if _, err := n.proposer.CommitAsLeader(ctx, term, &fsm.ResumeSuspects{Term: term, Revision: search.Revision}); err != nil {
					n.core.Log.Debug("cannot resume the suspects of a crash search; retrying", "err", err)
				}
			}
			recheck = time.After(voterCheckInterval)
		}
		select {
		case <-wake:
		case <-recheck:
		case <-ctx.Done():
			return nil
		}
	}
}

// awaitsVoter reports whether a voter is unavailable or stopping, and one more death would cost the quorum.
// A cluster of one or two voters can never spare one, so it has nothing to wait for while all are up.
func (n *Node) awaitsVoter(v *fsm.View) bool {
	q, missing := n.pollVoters()
	for _, id := range n.core.Raft.Voters() {
		// A death ends the session before raft's requests time out.
		if !nodeServes(v, id) && !slices.Contains(missing, id) {
			q.Alive--
		}
	}
	return q.Alive < q.Voters && q.FailureTolerance() <= 0
}
