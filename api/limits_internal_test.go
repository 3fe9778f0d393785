package api

import (
	"math"
	"testing"
)

func TestLimits_FollowOpenFileLimit(t *testing.T) {
	for _, c := range []struct {
		configured int
		openFiles  uint64
		want       int
	}{{0, math.MaxUint64, 4096}, {0, 256, 32}, {50_000, 1024, 128}, {50_000, 1 << 20, 50_000}, {1, 1024, 4}} {
		if got := connectionLimit(c.configured, c.openFiles); got != c.want {
			t.Errorf("connectionLimit(%d, %d) = %d, want %d", c.configured, c.openFiles, got, c.want)
		}
	}
}
