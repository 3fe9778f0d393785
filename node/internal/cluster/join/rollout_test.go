package join

import (
	"errors"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
)

func TestServing_Polls(t *testing.T) {
	empty, member := &nodepb.Peer{Expect: 3}, &nodepb.Peer{ClusterId: "c"}
	with := func(peers ...*nodepb.Peer) discovery.Poll { return discovery.Poll{ListsSelf: true, Peers: peers} }
	refusedBy := func(count int, peers ...*nodepb.Peer) discovery.Poll {
		return discovery.Poll{ListsSelf: true, Peers: peers, Hidden: errors.New("refused"), Refused: count}
	}
	for name, tc := range map[string]struct {
		poll          discovery.Poll
		begins, stays bool
	}{
		"first":               {with(), true, true},
		"second":              {with(empty), true, true},
		"third":               {with(empty, empty), false, true},
		"one of three leaves": {with(empty, &nodepb.Peer{Expect: 3, Leaving: true}), true, true},
		"one expects five":    {with(empty, &nodepb.Peer{Expect: 5}), true, true},
		"not listed":          {discovery.Poll{}, false, true},
		"address down":        {discovery.Poll{ListsSelf: true, Down: errors.New("down")}, false, true},
		"one of two refuses":  {refusedBy(1), false, true},
		"two of four refuse":  {refusedBy(2, empty), false, true},
		"two of three refuse": {refusedBy(2), false, false},
		"cluster":             {with(member), false, false},
	} {
		start := time.Unix(1, 0)
		if got := (FirstRollout{}).next(tc.poll, 3, start).Serving; got != tc.begins {
			t.Errorf("%s: begins to serve: %v", name, got)
		}
		r := FirstRollout{Serving: true}.next(tc.poll, 3, start).next(tc.poll, 3, start.Add(14*time.Second))
		end := start.Add(15 * time.Second)
		if !r.Serving || !r.next(with(), 3, end).next(tc.poll, 3, end).Serving {
			t.Errorf("%s: stops serving before the condition has lasted 15 s", name)
		}
		if got := r.next(tc.poll, 3, end).Serving; got != tc.stays {
			t.Errorf("%s: keeps serving: %v", name, got)
		}
	}
}
