package coord_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/coordtest"
	"github.com/miwnode/miwnode/coord/placement"
)

const ms = time.Millisecond

// Ensures that common combinations of timings are valid.
func TestTimings_Valid(t *testing.T) {
	for _, ts := range []coord.Timings{
		coord.DefaultTimings(),
		{LeaseTTL: 30000 * ms, RenewInterval: 10000 * ms, HeartbeatTTL: 30000 * ms, HeartbeatInterval: 10000 * ms, DrainTimeout: 30000 * ms},
		{LeaseTTL: 15000 * ms, RenewInterval: 2000 * ms, HeartbeatTTL: 15000 * ms, HeartbeatInterval: 2000 * ms, DrainTimeout: 10000 * ms},
		{LeaseTTL: 60 * time.Second, RenewInterval: time.Second, HeartbeatTTL: time.Hour, HeartbeatInterval: time.Minute, DrainTimeout: time.Hour},
		{
			LeaseTTL: 2 * time.Second, RenewInterval: 500 * ms, HeartbeatTTL: 2 * time.Second, HeartbeatInterval: 500 * ms, DrainTimeout: 1,
			Margin: 300 * ms, StopBudget: 200 * ms, Election: 200 * ms,
		},
	} {
		if err := ts.Validate(); err != nil {
			t.Errorf("%+v: %v", ts, err)
		}
	}
}

func TestTimings_Errors(t *testing.T) {
	base := coord.DefaultTimings()
	for _, c := range []struct {
		name   string
		change func(*coord.Timings)
		want   string
	}{
		{
			"TTL too short", func(ts *coord.Timings) { ts.LeaseTTL = 1900 * ms },
			"RenewInterval is 2s: it must be less than LeaseTTL (1.9s); try 380ms\n" +
				"LeaseTTL is 1.9s: the session's TTL must be between 2s and 1m0s; try 10s\n" +
				"LeaseTTL is 1.9s: the session's TTL (1.9s) must exceed the keep-alive interval (2s) + Margin (1s) + StopBudget (1s) + 2*Election (1s) = 5s; try 5.1s",
		},
		{
			"TTL too long", func(ts *coord.Timings) {
				ts.LeaseTTL, ts.HeartbeatTTL, ts.Margin = 70*time.Second, 61*time.Second, 7*time.Second
			},
			"HeartbeatTTL is 1m1s: the session's TTL must be between 2s and 1m0s; try 1m0s",
		},
		{
			"margin", func(ts *coord.Timings) { ts.Margin = 999 * ms },
			"Margin is 999ms: it must be at least a tenth of the session's TTL (10s); try 1s",
		},
		{
			"margin negative", func(ts *coord.Timings) { ts.Margin = -1 },
			"Margin is -1ns: it must be positive; try 1s",
		},
		{
			"size", func(ts *coord.Timings) { ts.HeartbeatTTL = 5 * time.Second },
			"HeartbeatTTL is 5s: the session's TTL (5s) must exceed the keep-alive interval (2s) + Margin (1s) + StopBudget (1s) + 2*Election (1s) = 5s; try 5.1s, or RenewInterval below 2s",
		},
	} {
		ts := base
		c.change(&ts)
		err := ts.Validate()
		if err == nil {
			t.Errorf("%s: no fault", c.name)
		} else if err.Error() != c.want {
			t.Errorf("%s: got\n%v\nwant\n%s", c.name, err, c.want)
		}
	}
}

func TestTimings_Mapping(t *testing.T) {
	ts := coord.Timings{LeaseTTL: 20 * time.Second, RenewInterval: 3 * time.Second, HeartbeatTTL: 15 * time.Second, HeartbeatInterval: 4 * time.Second}
	equal(t, ts.SessionTTL(), 15*time.Second, "session TTL")
	equal(t, ts.KeepAliveInterval(), 3*time.Second, "keep-alive interval")
	equal(t, ts.RestartDelay(), 3*time.Second, "restart delay")
	equal(t, ts.WithDefaults().Margin, 1500*ms, "margin")
}

// Ensures that applying the suggested values repeatedly leads to valid timings.
func TestTimings_RemediesConverge(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	pick := func(most time.Duration) time.Duration {
		return time.Duration(rng.Int64N(int64(most))) - most/20
	}
	for n := range 20_000 {
		ts := coord.Timings{
			LeaseTTL: pick(90 * time.Second), RenewInterval: pick(30 * time.Second), HeartbeatTTL: pick(90 * time.Second),
			HeartbeatInterval: pick(30 * time.Second), DrainTimeout: pick(time.Minute),
			Margin: pick(8 * time.Second), StopBudget: pick(8 * time.Second), Election: pick(4 * time.Second),
		}
		first := ts
		err := ts.Validate()
		for range 12 {
			f, ok := errors.AsType[*coord.TimingError](err)
			if !ok {
				break
			}
			*map[string]*time.Duration{
				"LeaseTTL": &ts.LeaseTTL, "RenewInterval": &ts.RenewInterval, "HeartbeatTTL": &ts.HeartbeatTTL, "DrainTimeout": &ts.DrainTimeout,
				"HeartbeatInterval": &ts.HeartbeatInterval, "Margin": &ts.Margin, "StopBudget": &ts.StopBudget, "Election": &ts.Election,
			}[f.Field] = f.Remedy
			err = ts.Validate()
		}
		if err != nil {
			t.Fatalf("round %d: %+v became %+v, which is refused: %v", n, first, ts, err)
		}
	}
}

// faults returns the fields that err complains about, in order.
func faults(err error) (fields []string) {
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok {
		return nil
	}
	for _, e := range joined.Unwrap() {
		if f, ok := errors.AsType[*coord.TimingError](e); ok {
			fields = append(fields, f.Field)
		}
	}
	return fields
}

var timingsCases = []testCase{
	{name: "required_timings_must_be_positive", test: func(t *testing.T, _ *coordtest.World) {
		for _, field := range []string{"LeaseTTL", "RenewInterval", "HeartbeatTTL", "HeartbeatInterval", "DrainTimeout"} {
			for _, bad := range []time.Duration{0, -1} {
				ts := coord.DefaultTimings()
				*map[string]*time.Duration{
					"LeaseTTL": &ts.LeaseTTL, "RenewInterval": &ts.RenewInterval, "HeartbeatTTL": &ts.HeartbeatTTL,
					"HeartbeatInterval": &ts.HeartbeatInterval, "DrainTimeout": &ts.DrainTimeout,
				}[field] = bad
				err := ts.Validate()
				equalLines(t, faults(err), field)
				if err == nil || !strings.HasPrefix(err.Error(), field+" is ") || !strings.Contains(err.Error(), "; try ") {
					t.Errorf("%s = %v: %v", field, bad, err)
				}
			}
		}
		equalLines(t, faults(coord.Timings{}.Validate()), "LeaseTTL", "RenewInterval", "HeartbeatTTL", "HeartbeatInterval", "DrainTimeout")
	}},
	{name: "interval_equal_to_TTL_is_rejected_with_a_remedy", test: func(t *testing.T, _ *coordtest.World) {
		ts := coord.DefaultTimings()
		ts.RenewInterval = ts.LeaseTTL
		if f := faults(ts.Validate()); len(f) == 0 || f[0] != "RenewInterval" {
			t.Errorf("renew == TTL: %v", f)
		}
		ts = coord.DefaultTimings()
		ts.HeartbeatInterval = ts.HeartbeatTTL
		if f := faults(ts.Validate()); len(f) == 0 || f[0] != "HeartbeatInterval" {
			t.Errorf("heartbeat interval == TTL: %v", f)
		}
		// One of the two intervals may be just below its TTL, when the other renews.
		ts = coord.DefaultTimings()
		ts.RenewInterval = ts.LeaseTTL - 1
		equal(t, ts.Validate(), nil, "renew = TTL-1 beside a short heartbeat interval")
		// Both violate the size rule, and the error suggests a fix.
		ts.HeartbeatInterval = ts.HeartbeatTTL - 1
		err := ts.Validate()
		equalLines(t, faults(err), "RenewInterval")
		f, _ := errors.AsType[*coord.TimingError](err)
		equal(t, f.Remedy, 3500*time.Millisecond, "remedy")
		equal(t, f.Other, "LeaseTTL 13.4s with Margin 1.34s", "other way out")
	}},
}

func TestTimings_Validation(t *testing.T) { runCases(t, timingsCases) }

// Timings are validated together, and each error suggests a valid value.
func ExampleTimings_Validate() {
	t := coord.DefaultTimings()
	t.LeaseTTL = 5 * time.Second
	fmt.Println(t.Validate())
	// Output:
	// LeaseTTL is 5s: the session's TTL (5s) must exceed the keep-alive interval (2s) + Margin (1s) + StopBudget (1s) + 2*Election (1s) = 5s; try 5.1s, or RenewInterval below 2s
}

func TestDeprecated_PlacementNames(t *testing.T) {
	a, err := coord.AssignerOf("primary")
	equal(t, err, nil, "error of AssignerOf")
	equal(t, coord.AssignerName(a), placement.AssignerName(placement.Primary{}), "name")
	none := []int{coord.None}
	p := coord.Problem{
		Workloads: []coord.WorkloadInfo{{Key: "w", Weight: 1}},
		Instances: []coord.InstanceInfo{{ID: "a", Eligible: true}},
		Current:   none, Pinned: none, Avoid: none,
	}
	to, err := coord.Place(a, p)
	equal(t, err, nil, "error of Place")
	now, later := coord.Moves(p, to, coord.MoveLimits{})
	if len(now) != 1 || now[0].To != 0 || now[0].Cause != coord.CauseOwnerless || len(later) != 0 {
		t.Errorf("moves %+v now and %+v later", now, later)
	}
}
