package fsm_test

import (
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/stall"
)

// The names are those that releases have stored.
func TestHolderKindOf(t *testing.T) {
	for name, want := range map[string]fsm.HolderKind{
		"": fsm.HolderLock, "runner": fsm.HolderLock, "handle-3": fsm.HolderLock, "~runner-1": fsm.HolderLock, "miw-job": fsm.HolderLock,
		"runner-1": fsm.HolderRunner, "runner-once": fsm.HolderRunner, "runner-spread-2": fsm.HolderSpread, "runner-once-3": fsm.HolderOnce,
		"miw-job-A": fsm.HolderJob, "miw-job-slot-A": fsm.HolderSlot,
	} {
		if got := fsm.HolderKindOf(name); got != want {
			t.Errorf("%q has kind %d, want %d", name, got, want)
		}
	}
}

func TestNote_Move(t *testing.T) {
	for reason, want := range map[string]bool{
		fsm.MoveReason(""): true, fsm.MoveReason("disk"): true, "singleton move: disk": true, "singleton moved": false, "": false,
	} {
		if got := (&fsm.Note{Reason: reason}).Move(); got != want {
			t.Errorf("%q: got %v", reason, got)
		}
	}
}

func TestStallOf(t *testing.T) {
	for _, tc := range []struct {
		failure string
		timeout time.Duration
		stalled bool
	}{
		{stall.Cause(90 * time.Second).Error(), 90 * time.Second, true},
		{stall.Cause(time.Second).Error() + ", at main.work (main.go:7)", time.Second, true},
		{"stalled: no heartbeat for a while", 0, true},
		{"stalled: no heartbeat for 300s, at f (a.py:1)", 5 * time.Minute, true},
		{"stalled: waiting", 0, true},
		{"no heartbeat for 2s", 0, false},
		{"the query stalled: no heartbeat for 2s", 0, false},
	} {
		if timeout, stalled := fsm.StallOf(tc.failure); timeout != tc.timeout || stalled != tc.stalled {
			t.Errorf("%q: got %v and %v", tc.failure, timeout, stalled)
		}
	}
}
