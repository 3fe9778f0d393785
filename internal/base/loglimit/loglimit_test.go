package loglimit

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestLimiter(t *testing.T) {
	for set, interval := range map[time.Duration]time.Duration{0: time.Minute, time.Second: time.Second} {
		synctest.Test(t, func(t *testing.T) {
			l := Limiter{Interval: set}
			if !l.Allow("a") || !l.Allow("b") {
				t.Error("the first line of a key was suppressed")
			}
			time.Sleep(interval - time.Nanosecond)
			for range 2 {
				if l.Allow("a") {
					t.Errorf("a second line was allowed within %v", interval)
				}
			}
			time.Sleep(time.Nanosecond)
			if suppressed, ok := l.Check("a"); !ok || suppressed != 2 {
				t.Errorf("after %v: got %d, %t; want 2, true", interval, suppressed, ok)
			}
		})
	}
}
