package node

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/node/internal/discovery"
	"github.com/miwnode/miwnode/node/nodepb"
)

func TestServing_Decision(t *testing.T) {
	early := firstRollout{serving: true}
	for name, tc := range map[string]struct {
		facts servingFacts
		want  string
	}{
		"not polled yet":       {servingFacts{empty: true}, "unready"},
		"restarted with state": {servingFacts{}, "unready"},
		"no quorum":            {servingFacts{wasReady: true}, "<nil>"},
		"first rollout":        {servingFacts{empty: true, rollout: early}, "<nil>"},
		"catching up after it": {servingFacts{rollout: early}, "<nil>"},
		"Once without cluster": {servingFacts{empty: true, rollout: early, oncePending: true}, "add the Once in a later deploy"},
		"Once in a cluster":    {servingFacts{rollout: early, oncePending: true}, "unready"},
		"obstacle":             {servingFacts{empty: true, rollout: firstRollout{obstacle: errNotListed}}, "do not include this node"},
		"former obstacle":      {servingFacts{rollout: firstRollout{obstacle: errNotListed}}, "unready"},
		"failed":               {servingFacts{wasReady: true, rollout: early, stopped: errors.New("failed")}, "failed"},
	} {
		tc.facts.unready = errors.New("unready")
		if got := fmt.Sprint(tc.facts.err()); !strings.HasSuffix(got, tc.want) {
			t.Errorf("%s: got %q, want it to end with %q", name, got, tc.want)
		}
	}
}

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
		if got := (firstRollout{}).next(tc.poll, 3, start).serving; got != tc.begins {
			t.Errorf("%s: begins to serve: %v", name, got)
		}
		r := firstRollout{serving: true}.next(tc.poll, 3, start).next(tc.poll, 3, start.Add(14*time.Second))
		end := start.Add(15 * time.Second)
		if !r.serving || !r.next(with(), 3, end).next(tc.poll, 3, end).serving {
			t.Errorf("%s: stops serving before the condition has lasted 15 s", name)
		}
		if got := r.next(tc.poll, 3, end).serving; got != tc.stays {
			t.Errorf("%s: keeps serving: %v", name, got)
		}
	}
}
