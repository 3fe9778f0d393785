package autorecover

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/recovery"
)

// Response is what a survey has found at one address.
type Response struct {
	Addr    string
	Node    *nodepb.SurveyReply // nil if no node has responded
	Err     error
	Stalled bool // a process accepts connections, but does not respond
}

// Survey is the result of querying every listed and remembered address. An address is listed if
// the join names resolve to it.
type Survey struct {
	Self      *nodepb.SurveyReply
	Responses []Response // including this node's, at each of its listed addresses
	// CompleteFor is the result of Timer.ObserveComplete.
	CompleteFor time.Duration
	// Returning makes the survey the basis for the attempt of a leader that knows of a later generation.
	// Only the members of its generation take part, and they may have a quorum.
	Returning bool
}

func (s Survey) lists(addr string) bool { return slices.Contains(s.Self.Answer, addr) }

// nodes returns the nodes that have responded, sorted by ID. A node may have several addresses.
func (s Survey) nodes(listedOnly bool) (all []*nodepb.SurveyReply) {
	for _, r := range s.Responses {
		wanted := r.Node != nil && (!listedOnly || s.lists(r.Addr))
		if wanted && !contains(all, r.Node) {
			all = append(all, r.Node)
		}
	}
	slices.SortFunc(all, func(a, b *nodepb.SurveyReply) int { return cmp.Compare(a.NodeId, b.NodeId) })
	return all
}

func contains(nodes []*nodepb.SurveyReply, n *nodepb.SurveyReply) bool {
	return slices.ContainsFunc(nodes, func(o *nodepb.SurveyReply) bool { return o.NodeId == n.NodeId && o.Directory == n.Directory })
}

// Survivors returns the listed nodes that take part in a recovery, the one with the best reported log first.
func (s Survey) Survivors() []*nodepb.SurveyReply {
	survivors := slices.DeleteFunc(s.nodes(true), func(n *nodepb.SurveyReply) bool {
		return n.ClusterId == "" || s.Returning && n.ClusterId != s.Self.ClusterId
	})
	slices.SortStableFunc(survivors, func(a, b *nodepb.SurveyReply) int { return recovery.CompareLogs(b.Log, a.Log) })
	return survivors
}

// Wait returns the longest setting of any listed node.
func (s Survey) Wait() (d time.Duration) {
	for _, n := range s.nodes(true) {
		d = max(d, time.Duration(n.AutoRecoverMs)*time.Millisecond)
	}
	return d
}

// Fingerprint returns what must not change during the wait. A node that drops out of the answer may
// run for its drain time, and a log changes only under a leader.
func (s Survey) Fingerprint() string {
	b := fmt.Appendln(nil, s.Self.Answer)
	for _, n := range s.nodes(true) {
		b = fmt.Appendln(b, n.NodeId, n.Directory, n.Boot, n.ClusterId)
		if !s.Returning {
			b = fmt.Appendln(b, n.Log.GetLastTerm(), n.Log.GetLastIndex(), n.LeaderSurveys)
		}
	}
	return string(b)
}

// Obstacle returns the first condition for a recovery that does not hold, or nil.
func (s Survey) Obstacle() error {
	if s.Returning {
		return cmp.Or(s.CheckComplete(), s.checkAgreement(), Objections{}.Update(s, false))
	}
	survivors := s.Survivors()
	if len(survivors) == 0 {
		return cmp.Or(s.CheckComplete(), s.checkAgreement(), s.checkReserves(), errors.New("no listed node belongs to a cluster"))
	}
	return cmp.Or(s.checkOutage(survivors[0].ClusterId), s.checkReserves(), s.checkCoverage(), s.checkReplacement())
}

// checkOutage checks that no generation of a cluster has a leader or can elect one.
func (s Survey) checkOutage(clusterID string) error {
	survivors := s.Survivors()
	return cmp.Or(s.CheckComplete(), s.checkAgreement(), checkLeaderless(survivors), s.checkUnlisted(clusterID, survivors), checkNoElection(survivors))
}

// CheckComplete checks that the survey has reached every listed node, and that this is one of them.
func (s Survey) CheckComplete() error {
	if err := checkLookup(s.Self); err != nil {
		return err
	}
	for _, r := range s.Responses {
		if r.Node == nil && s.lists(r.Addr) {
			return fmt.Errorf("the join names list %s, which does not respond (%w); if that replica is gone for good, delete its container or pod, or the Kubernetes Node of a dead host", r.Addr, r.Err)
		}
	}
	return nil
}

func checkLookup(n *nodepb.SurveyReply) error {
	switch {
	case n.LookupError != "":
		return fmt.Errorf("node %s cannot resolve the join names: %s", n.NodeId, n.LookupError)
	case !n.Listed:
		return fmt.Errorf("the join names do not list node %s at %s; they must list replicas that are not ready too", n.NodeId, n.Addr)
	}
	return nil
}

func (s Survey) checkAnswer(n *nodepb.SurveyReply) error {
	if n.AutoRecoverMs == 0 { // CheckSetting decides whether it needs the setting
		return nil
	}
	if err := checkLookup(n); err != nil || slices.Equal(n.Answer, s.Self.Answer) {
		return err
	}
	return fmt.Errorf("the join names resolve to %v on node %s, but to %v on node %s", n.Answer, n.NodeId, s.Self.Answer, s.Self.NodeId)
}

// CheckSetting checks that the listed nodes have the setting. A returning leader needs it only on the
// members of its generation, who must promise.
func (s Survey) CheckSetting() error {
	for _, n := range s.nodes(true) {
		if n.AutoRecoverMs == 0 && (!s.Returning || n.ClusterId == s.Self.ClusterId) {
			return fmt.Errorf("node %s at %s runs without --auto-recover; restart it with that setting", n.NodeId, n.Addr)
		}
	}
	return nil
}

func (s Survey) checkAgreement() error {
	err := s.CheckSetting()
	for _, n := range s.nodes(true) {
		rival := s.Returning && !recovery.Related(n.ClusterId, s.Self.ClusterId) // the next leader waits for its holders
		if err = cmp.Or(err, s.checkAnswer(n)); err == nil && n.Leaving && !rival {
			err = fmt.Errorf("node %s is stopping", n.NodeId)
		}
	}
	return err
}

// checkLeaderless accepts several generations of one cluster, which remain if an initiator dies.
func checkLeaderless(survivors []*nodepb.SurveyReply) error {
	for _, n := range survivors {
		switch {
		case !recovery.Related(n.ClusterId, survivors[0].ClusterId):
			return fmt.Errorf("nodes %s and %s belong to different clusters", survivors[0].NodeId, n.NodeId)
		case !n.NoQuorum:
			return fmt.Errorf("node %s has a leader, had one moments ago, or has just started; if this persists, see miwnode status on the leader", n.NodeId)
		}
	}
	return nil
}

// BlocksRival reports whether only empty members remain of this node's cluster, and they keep another
// cluster from recovering.
func (s Survey) BlocksRival() bool {
	survivors := s.Survivors()
	rival := func(n *nodepb.SurveyReply) bool {
		return n.NoQuorum && !recovery.Related(n.ClusterId, s.Self.ClusterId)
	}
	ahead := func(n *nodepb.SurveyReply) bool { // entry 1 is the configuration of a bootstrap
		return recovery.Related(n.ClusterId, s.Self.ClusterId) && (!n.NoQuorum || n.Log.GetLastIndex() > 1)
	}
	emptyBesideRival := s.Self.ClusterId != "" && slices.ContainsFunc(survivors, rival) && !slices.ContainsFunc(survivors, ahead)
	// The node leaves its cluster on this result. So the survey must have reached every listed node,
	// and neither an attempt nor an election may be about to produce a leader.
	return emptyBesideRival && cmp.Or(s.CheckComplete(), s.checkAgreement(), s.CheckPromises(""), checkNoElection(survivors)) == nil
}

// checkUnlisted checks that no member runs at a remembered address. Any other node there shows that
// the member has gone.
func (s Survey) checkUnlisted(clusterID string, survivors []*nodepb.SurveyReply) error {
	for _, r := range s.Responses {
		switch {
		case r.Stalled:
			return fmt.Errorf("a process at %s, the address of a former member, accepts connections but does not respond; stop it", r.Addr)
		case recovery.Related(r.Node.GetClusterId(), clusterID) && !contains(survivors, r.Node):
			return fmt.Errorf("node %s at %s still runs, although the join names do not list it", r.Node.NodeId, r.Addr)
		}
	}
	return nil
}

// checkNoElection applies raft's rules for votes. Counting the survivors in each configuration would
// not do: they can be a majority of an outdated one, and never elect a leader.
func checkNoElection(survivors []*nodepb.SurveyReply) error {
	for _, candidate := range survivors {
		votes := 0
		for _, n := range survivors {
			if wouldVote(n, candidate) {
				votes++
			}
		}
		if voters := len(candidate.Log.GetVoters()); wouldVote(candidate, candidate) && votes > voters/2 {
			return fmt.Errorf("%d of %d voters are running and can elect node %s; check the network between them, and their disks", votes, voters, candidate.NodeId)
		}
	}
	return nil
}

// wouldVote reports whether n would give candidate a vote that counts. A vote that is bound to a data
// directory counts only from that directory.
func wouldVote(n, candidate *nodepb.SurveyReply) bool {
	directory, voter := candidate.Log.GetVoters()[n.NodeId]
	counts := voter && (directory == "" || directory == n.Directory)
	mayVote := n.ClusterId == candidate.ClusterId && n.Log.GetMayVote()
	return counts && mayVote && recovery.CompareLogs(candidate.Log, n.Log) >= 0
}
