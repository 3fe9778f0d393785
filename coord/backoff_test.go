package coord_test

import (
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
)

const ms = time.Millisecond

func TestBackoff_Delay(t *testing.T) {
	b := coord.Backoff{Initial: 200 * ms, Max: 2 * time.Second, Jitter: 0.5}
	for _, c := range []struct {
		failures int
		chance   float64
		want     time.Duration
	}{
		{0, 0, 0},
		{1, 0, 200 * ms},
		{2, 0, 400 * ms},
		{3, 0, 800 * ms},
		{4, 0, 1600 * ms},
		{5, 0, 2 * time.Second},
		{1000, 0, 2 * time.Second},
		{3, 0.5, 600 * ms},
		{1_000_000, 0.5, 1500 * ms},
	} {
		equal(t, b.Delay(c.failures, c.chance), c.want, "delay")
	}
	equal(t, coord.Backoff{}.Delay(1, 0), time.Second, "default delay")
	equal(t, coord.Backoff{}.Delay(99, 0), time.Minute, "default cap")
	equal(t, coord.Backoff{Jitter: -1}.Delay(1, 0.9), time.Second, "without jitter")
	equal(t, coord.Backoff{Factor: 1}.Delay(9, 0), time.Second, "constant")
}
