package autorecover

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/platform/fsync"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/nodepb"
)

const (
	// continuityFile is empty. Its modification time is when the node was last continuous and listed.
	// It is not synced, because an older time is safe.
	continuityFile = "running"
	// RefreshInterval is how often Refresh must be called.
	RefreshInterval = 5 * time.Second
	// maxRestart is well below the time for which a new generation grants nothing.
	maxRestart = 25 * time.Second
	// maxCacheAge is how long a lookup may still include a node that is no longer listed.
	maxCacheAge = 30 * time.Second
)

// Continuity records whether a node is continuous: no recovery can have happened without it. A
// recovery needs the promise of every running survivor, so that holds unless the node has restarted
// or promised since a leader last served it. It also ends when another cluster may have begun to serve.
type Continuity struct {
	Dir   *datadir.Dir
	holds atomic.Bool
	file  sync.Mutex
}

// Holds reports whether the node is continuous.
func (c *Continuity) Holds() bool { return c.holds.Load() }

// Set records that the node's generation is known to be the current one.
func (c *Continuity) Set() { c.holds.Store(true) }

// Recent reports whether the node was continuous and listed so recently that no wait for a recovery can
// have ended. It returns false if s shows a later generation, which a longer DNS cache time can cause.
func (c *Continuity) Recent(s Survey, now time.Time) bool {
	limit := min(maxRestart, max(MinWait, time.Duration(s.Self.AutoRecoverMs)*time.Millisecond)-maxCacheAge)
	info, err := os.Stat(c.Dir.Path(continuityFile))
	return err == nil && !now.Before(info.ModTime()) && now.Sub(info.ModTime()) < limit && s.SeenFloor() <= recovery.Floor(s.Self.ClusterId)
}

// Refresh saves the continuity for the next start. After a failure, that start only checks more.
func (c *Continuity) Refresh(now time.Time) {
	c.file.Lock()
	defer c.file.Unlock()
	if path := c.Dir.Path(continuityFile); c.Holds() && os.WriteFile(path, nil, 0o600) == nil {
		_ = os.Chtimes(path, now, now)
	}
}

// Clear ends the continuity.
func (c *Continuity) Clear() error {
	c.file.Lock()
	defer c.file.Unlock()
	c.holds.Store(false)
	return errors.Join(os.RemoveAll(c.Dir.Path(continuityFile)), fsync.Dir(c.Dir.Root))
}

// Evidence is what a survey tells a leader that is not continuous.
type Evidence int

// The kinds of evidence, the weakest first.
const (
	// NoneListed means that no later generation is listed. One may be draining, or have left clients.
	NoneListed Evidence = iota
	// AllMembers means that all members of a first generation are back, so none of them has recovered it.
	AllMembers
	// Vouched means that a continuous member lists the leader, or that a listed member without the setting
	// has been running since a leader served it. That member would have blocked any recovery.
	Vouched
)

// Overruling is for a member that is not continuous. It returns a node whose generation prevails over
// the member's, or nil. The member must then leave even if that generation has no quorum, because a
// leader in the member's generation would block the other's recovery.
func (s Survey) Overruling() *nodepb.SurveyReply {
	mine, confirmed := s.Self.ClusterId, s.Self.Confirmed
	for _, n := range s.nodes(true) {
		switch {
		case recovery.Supersedes(n.Confirmed, mine): // a later generation has granted
		case recovery.Supersedes(n.Reserve.GetConfirmed(), mine) && n.Reserve.Log.GetFloor() > recovery.Floor(mine): // the same, in reserve
		case n.Continuous && recovery.GivesWay(mine, confirmed, n.ClusterId): // this one is provisional, and an earlier one has resumed
		case confirmed != mine && confirmed == n.Confirmed && recovery.Supersedes(n.ClusterId, mine): // the later of two provisional ones
		default:
			continue
		}
		return n
	}
	return nil
}

// CheckCurrent returns an error if a recovery may have replaced this node's generation, or may be
// about to. members holds the IDs in the node's configuration, and view is its state.
func (s Survey) CheckCurrent(members []string, view *fsm.View) (Evidence, error) {
	if err := s.checkOtherGenerations(); err != nil {
		return NoneListed, err
	}
	mine := s.Self.ClusterId
	vouched := slices.ContainsFunc(s.nodes(false), func(n *nodepb.SurveyReply) bool {
		return n.ClusterId == mine && n.Continuous && slices.Equal(n.Answer, s.Self.Answer)
	})
	if vouched && s.Self.Listed {
		return Vouched, nil
	}
	err, present := cmp.Or(s.CheckComplete(), s.checkRivals()), 0
	for _, n := range s.nodes(true) {
		err = cmp.Or(err, s.checkAnswer(n))
		if n.ClusterId == mine && slices.Contains(members, n.NodeId) {
			present++
		}
	}
	blocksRecovery := func(n *nodepb.SurveyReply) bool {
		// An older release reports no directory and no continuity. It writes only under a leader that serves.
		served := n.Continuous || n.Directory == "" && view.ClientBoot(n.NodeId) == n.Boot
		return n.AutoRecoverMs == 0 && n.ClusterId == mine && served
	}
	if err == nil && slices.ContainsFunc(s.nodes(true), blocksRecovery) {
		return Vouched, nil
	}
	if err == nil && present == len(members) && recovery.Floor(mine) == 0 {
		return AllMembers, nil
	}
	return NoneListed, err
}

// checkOtherGenerations returns an error if a node shows that another generation may serve.
func (s Survey) checkOtherGenerations() error {
	mine := s.Self.ClusterId
	for _, n := range s.nodes(false) {
		switch {
		case recovery.Supersedes(n.ClusterId, mine), n.Continuous && recovery.Supersedes(mine, n.ClusterId):
			return fmt.Errorf("node %s at %s runs another generation", n.NodeId, n.Addr)
		case recovery.Related(n.ClusterId, mine) && n.PromisedTo != "" && n.PromisedTo != mine && (!s.Returning || n.PromisedTo != s.Self.PromisedTo):
			return fmt.Errorf("node %s at %s awaits the outcome of a recovery", n.NodeId, n.Addr)
		}
	}
	return nil
}

// checkRivals returns an error if another cluster may serve, or is being recovered. Rivals resolve a split
// only while they reach each other, so both would serve if a partition began first.
func (s Survey) checkRivals() error {
	for _, n := range s.nodes(true) {
		rival := n.AutoRecoverMs > 0 && n.ClusterId != "" && !recovery.Related(n.ClusterId, s.Self.ClusterId)
		if rival && (!n.NoQuorum || n.PromisedTo != "") {
			return fmt.Errorf("node %s at %s runs another cluster", n.NodeId, n.Addr)
		}
	}
	return nil
}

// HasAllMembers reports whether the events prove that a cluster has had no other members. A former
// member may have kept the state, and recovered from it.
func HasAllMembers(view *fsm.View, members []string) bool {
	events, complete := view.Events(fsm.EventID{})
	if !complete {
		return false
	}
	for e := range events {
		if e.Type == fsm.EventMemberRemoved || e.Type == fsm.EventMemberAdded && !slices.Contains(members, e.Who.NodeID) {
			return false
		}
	}
	return true
}
