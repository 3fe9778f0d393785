package sweep_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/miwnode/miwnode/internal/testing/sweep"
)

func TestCases(t *testing.T) {
	var got []string
	var cases sweep.Cases
	for _, a := range []int{2, 0, 1} {
		for b := range 2 {
			for seed := range 2 {
				cases.Add([]any{a, b}, func() { got = append(got, fmt.Sprintf("%d%d/%d", a, b, seed)) })
			}
		}
	}
	cases.Finish()
	want := []string{"20/0", "20/1", "21/0", "21/1", "00/0", "00/1", "01/0", "01/1", "10/0", "10/1", "11/0", "11/1"}
	if testing.Short() {
		want = []string{"00/0", "11/0", "20/0"}
	}
	if !slices.Equal(got, want) {
		t.Errorf("ran %v, want %v", got, want)
	}
}
