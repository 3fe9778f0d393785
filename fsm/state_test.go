package fsm

import (
	"strconv"
	"testing"
)

func TestApply_ForgetsTheTopicsOfALargeEntry(t *testing.T) {
	s := NewState()
	p := &Proposal{Commands: []*Command{
		NewCommand(&InitCluster{ClusterId: "c", Version: 1}), NewCommand(&OpenSession{SessionId: "s", TtlMs: 10_000}),
	}}
	for i := range maxKeptTopics / 2 {
		p.Commands = append(p.Commands, NewCommand(&Acquire{Key: strconv.Itoa(i), SessionId: "s"}))
	}
	s.Apply(1, 1, &Batch{Proposals: []*Proposal{p}})
	large := len(s.touched)
	s.Apply(2, 1, &Batch{})
	if large <= maxKeptTopics || cap(s.touched) > maxKeptTopics {
		t.Errorf("room for %d topics is kept after an entry with %d", cap(s.touched), large)
	}
}
