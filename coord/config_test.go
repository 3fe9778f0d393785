package coord_test

import (
	"strings"
	"testing"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/coordtest"
)

var configCases = []testCase{
	{name: "configuration_is_validated_at_construction", test: func(t *testing.T, w *coordtest.World) {
		a := w.Join("a")
		r := coord.NewRunner(a, "k", untilDone, func(c *coord.RunnerConfig) {
			c.Drain.Timeout, c.Backoff.Max, c.MaxFailures = -1, -2, -3
			c.Stuck.WhileHeld, c.Stuck.WhenLost = coord.PolicyReport, coord.PolicyHold
		})
		err := r.Err()
		wantErr(t, err, fsm.ErrInvalidArgument)
		for _, field := range []string{"Drain.Timeout", "Backoff.Max", "MaxFailures", "Stuck.WhileHeld", "Stuck.WhenLost"} {
			if !strings.Contains(err.Error(), field+" is ") {
				t.Errorf("%s is not named in %v", field, err)
			}
		}
		wantErr(t, r.Run(t.Context()), fsm.ErrInvalidArgument)
		equal(t, a.Calls("Acquire"), 0, "acquires sent")
	}},
	{name: "blank_keys_and_names_are_rejected", test: func(t *testing.T, w *coordtest.World) {
		a := w.Join("a")
		for _, key := range []string{"", " \t", "a\nb", "\xff", strings.Repeat("k", 513), "miw/group/g/planner"} {
			wantErr(t, coord.NewRunner(a, key, untilDone).Err(), fsm.ErrInvalidArgument)
			_, err := coord.Acquire(t.Context(), a, key)
			wantErr(t, err, fsm.ErrInvalidArgument)
		}
		wantErr(t, coord.NewRunner(a, "k", untilDone, func(c *coord.RunnerConfig) { c.Name = "  " }).Err(), fsm.ErrInvalidArgument)
		equal(t, coord.NewRunner(a, strings.Repeat("k", 512), untilDone).Err(), nil, "a key of 512 bytes")
		equal(t, a.Calls("Acquire"), 0, "acquires sent")
	}},
}

func TestConfig_Validation(t *testing.T) { runCases(t, configCases) }
