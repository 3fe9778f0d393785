package worker

import (
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/wire"
)

func TestFailingRemark_Stall(t *testing.T) {
	f := wire.WorkerFailing{Count: 2, NodeID: "a", At: time.Now(), Error: wire.WorkerError{Type: "stalled", Message: "stalled: no heartbeat for 1s"}}
	if got := failingRemark(f, f.At); !strings.HasPrefix(got, "failing: the run stalled 2 times in a row") {
		t.Errorf("got %q", got)
	}
}

func TestRunFailure_EarlierFailure(t *testing.T) {
	failing := func(at, next int64) wire.Worker {
		return wire.Worker{State: "running", Failing: &wire.WorkerFailing{At: time.Unix(at, 0), NextTry: new(time.Unix(next, 0))}}
	}
	for name, c := range map[string]struct {
		before, after wire.Worker
		fails         bool
	}{
		"the run after it has lasted": {failing(10, 11), failing(10, 11), false},
		"the next run has just begun": {failing(10, 99), failing(10, 99), true},
		"the run has failed again":    {failing(10, 11), failing(97, 98), true},
		"there was none":              {wire.Worker{}, failing(97, 98), true},
	} {
		if got := runFailure(c.before, c.after, time.Unix(100, 0)); (got != nil) != c.fails {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
