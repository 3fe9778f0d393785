package coord

import (
	"testing"
	"time"
)

func TestStopGrace_IsHalfTheSmallestMargin(t *testing.T) {
	for ttl, want := range map[time.Duration]time.Duration{10 * time.Second: 500 * time.Millisecond, 2 * time.Second: 100 * time.Millisecond, time.Minute: 3 * time.Second} {
		if got := stopGrace(ttl); got != want {
			t.Errorf("stopGrace(%v) = %v, want %v", ttl, got, want)
		}
	}
}
