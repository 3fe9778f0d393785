package latency

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"
)

func TestMeter_Stretch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &Meter{Tolerated: 250 * time.Millisecond, Limit: 10 * time.Second}
		for _, ms := range []struct{ after, delay, want time.Duration }{
			{0, 80, 500}, {0, 250, 1000}, {9000, 1, 1000}, {1000, 1, 500}, {0, 60000, 10500}, {10000, 0, 500},
		} {
			time.Sleep(ms.after * time.Millisecond)
			m.Observe(ms.delay * time.Millisecond)
			if got := m.Stretch(500 * time.Millisecond); got != ms.want*time.Millisecond {
				t.Errorf("step %d: got %v", ms, got)
			}
		}
	})
}

func TestMeter_HoldEndsAfterTheLastLongDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &Meter{Limit: time.Minute}
		for sec := range 120 {
			if m.Observe(100 * time.Millisecond); sec == 0 || sec == 40 {
				m.Observe(4 * time.Second)
			}
			m.Hold()
			if held := m.Extra() == 12*time.Second; held != (sec < 105) {
				t.Fatalf("stretched by %v after %d s", m.Extra(), sec)
			}
			time.Sleep(time.Second)
		}
	})
}

func TestMeter_RememberedDelayCountsOnlyWhileTheLeaderChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &Meter{Limit: time.Minute}
		m.Remember(2*time.Second, time.Minute)
		if m.Confirm(time.Second); m.ExtraForIO() != 0 {
			t.Errorf("stretched by %v under a stable leader", m.ExtraForIO())
		}
		m.LeaderChanging()
		m.Confirm(time.Second)
		for _, want := range [][2]time.Duration{{3 * time.Second, 6 * time.Second}, {0, 6 * time.Second}, {0, 0}} {
			m.Observe(0)
			if got := [2]time.Duration{m.Extra(), m.ExtraForIO()}; got != want {
				t.Errorf("Extra and ExtraForIO are %v, want %v", got, want)
			}
			time.Sleep(15 * time.Second)
		}
	})
}

func TestMeter_OnlyAMeasurementProlongsADelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := &Meter{Limit: time.Minute}, &Meter{Limit: time.Minute}
		a.Observe(2 * time.Second)
		for sec := 1; sec < 90; sec++ {
			report := a.Remembered()
			time.Sleep(time.Second)
			for delay, remaining := range report {
				b.Remember(delay, remaining)
			}
			b.LeaderChanging()
			b.Confirm(5 * time.Second)
			if kept := b.Inherited() == 2*time.Second; kept != (sec < 59) {
				t.Fatalf("inherited %v after %d s", b.Inherited(), sec)
			}
			a, b = b, a
		}
	})
}

func TestMeter_InheritsTheLongestDelayThatHasNotExpired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &Meter{Limit: time.Minute}
		m.Observe(4 * time.Second)
		for sec := range 90 {
			if m.Observe(200 * time.Millisecond); sec%7 == 0 {
				m.ObservePeer(time.Second, false)
			}
			want := time.Second
			if sec < 58 {
				want = 4 * time.Second
			}
			if m.LeaderChanging(); m.Inherited() != want {
				t.Fatalf("inherited %v after %d s, want %v", m.Inherited(), sec, want)
			}
			time.Sleep(time.Second)
		}
	})
}

func TestMeter_TimeoutAllowsForLaterDelays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, start := &Meter{Limit: time.Minute}, time.Now()
		ctx, cancel := m.WithTimeout(t.Context(), 2, time.Second, io.EOF)
		defer cancel()
		m.Observe(time.Second)
		if <-ctx.Done(); time.Since(start) != 8*time.Second || context.Cause(ctx) != io.EOF {
			t.Errorf("%v after %v, want EOF after 8s", context.Cause(ctx), time.Since(start))
		}
	})
}

func TestSeries_IgnoresPauses(t *testing.T) {
	var s Series
	for _, sec := range []struct{ end, delay, want time.Duration }{
		{10, 5, 0},
		{10, 4, 0},
		{10, 3, 0}, // three calls during one pause
		{20, 6, 0},
		{30, 7, 7},
		{32, 1, 4},
		{50, 0, 0},
		{60, 1, 0},
		{70, 1, 0},
		{80, 1, 0}, // three separate outages
	} {
		if got := s.Next(sec.delay*time.Second, time.Unix(int64(sec.end), 0)); got != sec.want*time.Second {
			t.Errorf("step %d: got %v", sec, got)
		}
	}
}
