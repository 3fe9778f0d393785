package stall

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestWait_CountsFromTheLastHeartbeat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Pulse
		began := time.Now()
		go func() {
			for range 5 {
				time.Sleep(1990 * time.Millisecond)
				p.Beat()
			}
		}()
		if stalled := Wait(nil, 2*time.Second, p.Take); !stalled || time.Since(began) != 12*time.Second {
			t.Errorf("Wait = %v after %v, want true after 12s", stalled, time.Since(began))
		}
	})
}

func TestMeter_PauseIsNoStall(t *testing.T) {
	m := NewMeter(2 * time.Second)
	if m.Observe(time.Hour, false) {
		t.Fatal("a pause of the process counted as a stall")
	}
	observations := 1
	for !m.Observe(100*time.Millisecond, false) {
		observations++
	}
	if observations != 18 {
		t.Errorf("stalled %d observations after the pause, want 18", observations)
	}
}

func BenchmarkBeat(b *testing.B) {
	var p Pulse
	for b.Loop() {
		p.Beat()
	}
}

func TestPulse_SleepWaitsWhileTheLeaseIsInvalid(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Pulse
		began, lost := time.Now(), make(chan struct{})
		time.AfterFunc(5*time.Second, func() { close(lost) })
		renewed := func() bool { return time.Since(began) >= 2*time.Second }
		if !p.Sleep(time.Second, renewed, [4]<-chan struct{}{lost}) || time.Since(began) != 2*time.Second {
			t.Errorf("want true at the renewal; woke after %v", time.Since(began))
		}
		if p.Sleep(time.Second, func() bool { return false }, [4]<-chan struct{}{lost}) || time.Since(began) != 5*time.Second {
			t.Errorf("want false at the loss; woke after %v", time.Since(began))
		}
		if p.Take(); p.Sleep(0, renewed, [4]<-chan struct{}{lost}) || p.Take() {
			t.Error("a sleep after the loss returned true or counted as progress")
		}
	})
}
