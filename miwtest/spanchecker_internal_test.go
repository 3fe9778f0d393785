package miwtest

import (
	"strings"
	"testing"
	"time"
)

// Which sequences of spans of one key are violations, and which are not.
func TestSpanChecker_Violations(t *testing.T) {
	a, b := &Node{index: 0}, &Node{index: 1}
	at := func(n *Node, token uint64, s int) *trackedSpan {
		return &trackedSpan{Span: Span{Key: "k", Node: n.index, Token: token, Start: time.Duration(s) * time.Second}, proc: n, session: "s"}
	}
	sec := func(s int) time.Duration { return time.Duration(s) * time.Second }
	tests := []struct {
		name   string
		shared bool
		play   func(checker *spanChecker) []Violation
		want   string // prefix of the only violation; empty for none
	}{
		{"one after the other", false, func(checker *spanChecker) []Violation {
			x := at(a, 1, 1)
			checker.begin(x, false)
			checker.end(x, sec(2))
			return checker.begin(at(b, 2, 2), false)
		}, ""},
		{"two at a time", false, func(checker *spanChecker) []Violation {
			checker.begin(at(a, 1, 1), false)
			return checker.begin(at(b, 2, 2), false)
		}, `overlap at 2s: run of "k" on node 1 (token 2) overlaps the one on node 0 (token 1), which began at 1s`},
		{"two runs under one lease", false, func(checker *spanChecker) []Violation {
			checker.begin(at(a, 1, 1), false)
			return checker.begin(at(a, 1, 2), false)
		}, `overlap at 2s: run of "k" on node 0 (token 1) overlaps the one on node 0`},
		{"two operations under one lease", true, func(checker *spanChecker) []Violation {
			checker.begin(at(a, 1, 1), false)
			return checker.begin(at(a, 1, 2), false)
		}, ""},
		{"two operations of one process under two leases", true, func(checker *spanChecker) []Violation {
			checker.begin(at(a, 1, 1), false)
			return checker.begin(at(a, 2, 2), false)
		}, `overlap at 2s: run of "k" on node 0 (token 2) overlaps the one on node 0 (token 1)`},
		{"again under the same grant", false, func(checker *spanChecker) []Violation {
			x := at(a, 1, 1)
			checker.begin(x, false)
			checker.end(x, sec(2))
			return checker.begin(at(a, 1, 3), false)
		}, ""},
		{"a smaller token", false, func(checker *spanChecker) []Violation {
			x := at(a, 2, 1)
			checker.begin(x, false)
			checker.end(x, sec(2))
			return checker.begin(at(b, 1, 3), false)
		}, `token order at 3s: run of "k" on node 1 (token 1) follows one on node 0 with token 2`},
		{"one token on two nodes", false, func(checker *spanChecker) []Violation {
			x := at(a, 1, 1)
			checker.begin(x, false)
			checker.end(x, sec(2))
			return checker.begin(at(b, 1, 3), false)
		}, `token order at 3s`},
		{"after a crash", false, func(checker *spanChecker) []Violation {
			checker.begin(at(a, 1, 1), false)
			checker.kill(a, sec(2))
			return append(checker.begin(at(b, 2, 2), false), checker.begin(at(a, 1, 3), false)...)
		}, ""},
		{"beside a paused one", false, func(checker *spanChecker) []Violation {
			checker.begin(at(a, 1, 1), false)
			checker.pause(a)
			return append(checker.begin(at(b, 2, 2), false), checker.begin(at(a, 1, 3), true)...)
		}, ""},
		{"beside one that resumes with a valid lease", false, func(checker *spanChecker) []Violation {
			checker.begin(at(a, 1, 1), false)
			checker.pause(a)
			checker.begin(at(b, 2, 2), false)
			return checker.resume(a, sec(3), func(*trackedSpan) bool { return true })
		}, `overlap at 3s: run of "k" on node 0 (token 1) overlaps the one on node 1`},
		{"beside one that resumes with a lost lease", false, func(checker *spanChecker) []Violation {
			checker.begin(at(a, 1, 1), false)
			checker.pause(a)
			checker.begin(at(b, 2, 2), false)
			return checker.resume(a, sec(3), func(*trackedSpan) bool { return false })
		}, ""},
		{"overdue is reported once", false, func(checker *spanChecker) []Violation {
			checker.begin(at(a, 1, 1), false)
			of := func(e *trackedSpan) bool { return e.session == "s" }
			return append(checker.overdue(sec(9), of), checker.overdue(sec(10), of)...)
		}, `overdue work at 9s: run of "k" on node 0 (token 1), which began at 1s, is still in progress although its lease is lost`},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			found := tt.play(newSpanChecker("run", tt.shared))
			switch {
			case tt.want == "" && len(found) > 0:
				t.Errorf("found %v, want nothing", found)
			case tt.want != "" && (len(found) != 1 || !strings.HasPrefix(found[0].String(), tt.want)):
				t.Errorf("found %v, want %q", found, tt.want)
			}
		})
	}
}

// Queries leave out spans that are not counted.
func TestSpanChecker_Queries(t *testing.T) {
	checker, a, b := newSpanChecker("run", false), &Node{index: 0}, &Node{index: 1}
	begin := func(n *Node, key string, paused bool) *trackedSpan {
		e := &trackedSpan{Span: Span{Key: key, Node: n.index, Token: 1, Start: time.Second}, proc: n}
		checker.begin(e, paused)
		return e
	}
	x := begin(a, "x", false)
	begin(a, "miw/group/g/planner", false)
	begin(b, "y", true)
	if got := checker.running("x"); got != 0 {
		t.Errorf("x runs on node %d, want 0", got)
	}
	if got := checker.running("y"); got != -1 {
		t.Errorf("y runs on node %d, want -1", got)
	}
	if got := checker.keys(0); len(got) != 1 || got[0] != "x" {
		t.Errorf("keys of node 0: %v", got)
	}
	checker.end(x, 2*time.Second)
	checker.end(x, 3*time.Second)
	want := Span{Key: "x", Node: 0, Token: 1, Start: time.Second, End: 2 * time.Second}
	if got := checker.list("x"); len(got) != 1 || got[0] != want {
		t.Errorf("spans %v, want %v", got, want)
	}
	if got := checker.running("x"); got != -1 {
		t.Errorf("x runs on node %d after its end", got)
	}
}
