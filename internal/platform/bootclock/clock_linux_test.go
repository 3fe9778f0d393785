package bootclock

import (
	"testing"
	"time"
)

func TestTicker_PostponeSetsTheNextTick(t *testing.T) {
	ticker := NewTicker(time.Hour)
	for _, until := range []time.Duration{Now() + 20*time.Millisecond, Now(), 0} {
		ticker.Postpone(until)
		<-ticker.C
		if early := until - readBoot(); early > 0 {
			t.Errorf("a tick came %v early", early)
		}
	}
	ticker.Stop()
	ticker.Postpone(Now()) // a keep-alive may end after its session
}

func TestTicker_ContinuesAfterPostpone(t *testing.T) {
	ticker := NewTicker(time.Millisecond)
	defer ticker.Stop()
	ticker.Postpone(Now() + 5*time.Millisecond)
	for range 10 {
		<-ticker.C
	}
}
