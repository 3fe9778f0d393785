package node

import (
	"testing"

	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

// A peer that does not say which part of a finding is public has all of it treated as a quote.
func TestFindingOf_SeparatesTheQuote(t *testing.T) {
	for public, want := range map[uint32][2]string{
		0:    {"another node reports", "it failed on a: b: secret"},
		17:   {"it failed on a: b", "secret"},
		1000: {"it failed on a: b: secret", ""},
	} {
		f := findingOf(&nodepb.AttentionFinding{Detail: "it failed on a: b: secret", PublicBytes: public})
		if got := [2]string{f.Detail, f.Quote}; got != want {
			t.Errorf("%d public bytes: got %q, want %q", public, got, want)
		}
	}
}
