package cli

import (
	"slices"
	"testing"
)

func TestSortedByName(t *testing.T) {
	want := []string{"", "a2/s9", "a2/s10", "a10/s1", "s", "s0", "s2", "s03", "s10", "s99999999999999999999", "s100000000000000000000", "sa"}
	if got := SortedByName(slices.Sorted(slices.Values(want)), func(s string) string { return s }); !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}
