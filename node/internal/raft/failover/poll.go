package failover

import (
	"cmp"

	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

// poll holds the voters' responses about the leader of one term.
type poll struct {
	term      uint64
	voters    int                                  // including the leader
	responses map[string]*nodepb.LeaderExitedReply // by node ID
}

// candidate returns the voter that should campaign: the one with the longest log among those
// that have seen the leader exit, and the lowest ID among equals. It returns "" if they are not
// a majority, or if an election has already begun.
func (p poll) candidate() string {
	best, agree := "", 0
	for id, r := range p.responses {
		if r.Term > p.term {
			return ""
		}
		if !r.Exited || r.Term != p.term {
			continue
		}
		agree++
		if b := p.responses[best]; b == nil || cmp.Or(cmp.Compare(r.LastTerm, b.LastTerm), cmp.Compare(r.LastIndex, b.LastIndex), cmp.Compare(best, id)) > 0 {
			best = id
		}
	}
	if agree <= p.voters/2 {
		return ""
	}
	return best
}
