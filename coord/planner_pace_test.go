package coord

import (
	"testing"
	"time"
)

func TestPlanPace(t *testing.T) {
	var pace planPace
	now := time.Unix(1_000_000, 0)
	for i, ms := range []struct{ idle, pass, pause time.Duration }{
		{0, 1, 20}, {0, 40, 20}, {0, 40, 130}, {0, 40, 200}, {0, 40, 200}, {0, 3000, 1000}, {250, 40, 20},
	} {
		began := now.Add(ms.idle * time.Millisecond)
		ended := began.Add(ms.pass * time.Millisecond)
		_, now = pace.next(began, ended)
		if got, want := now.Sub(ended), ms.pause*time.Millisecond; got != want {
			t.Errorf("pause %d is %v, want %v", i, got, want)
		}
	}
}
