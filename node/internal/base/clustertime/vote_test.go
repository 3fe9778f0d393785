package clustertime

import (
	"fmt"
	"testing"
	"time"
)

func TestDecide(t *testing.T) {
	const h = time.Hour
	for name, tc := range map[string]struct {
		clocks   []origin // the node's own is first
		missing  int
		hint     *origin
		previous *result
		guess    bool
		want     string
	}{
		"alone":                    {clocks: []origin{h}, previous: &result{}, want: "1h0m0s"},
		"own is wrong":             {clocks: []origin{h, 0, 0}, want: "0s"},
		"two of five are wrong":    {clocks: []origin{-h, -h, 0, 0, 0}, want: "0s"},
		"a majority was set":       {clocks: []origin{h, h}, missing: 1, previous: &result{}, want: "1h0m0s"},
		"two nodes, one was set":   {clocks: []origin{-h, 0}, previous: &result{}, want: "0s"},
		"isolated":                 {clocks: []origin{h}, missing: 2, previous: &result{}, guess: true, want: "0s"},
		"two wrong are cut off":    {clocks: []origin{h, h}, missing: 3, previous: &result{}, want: "0s"},
		"two wrong, two down":      {clocks: []origin{h, h, 0}, missing: 2, previous: &result{}, guess: true, want: "0s"},
		"restart with one down":    {clocks: []origin{-h, 0}, missing: 1, hint: new(origin), want: "0s"},
		"first start, third late":  {clocks: []origin{h, 0}, missing: 1, want: "unknown"},
		"first start, third never": {clocks: []origin{h, 0}, missing: 1, guess: true, want: "0s"},
	} {
		c := comparison{own: tc.clocks[0], peers: map[string]origin{}, hint: tc.hint, missing: tc.missing}
		for i, peer := range tc.clocks[1:] {
			c.peers[fmt.Sprint(i)] = peer
		}
		got := "unknown"
		if r := c.decide(tc.previous, tc.guess); r != nil {
			got = r.cluster.String()
		}
		if got != tc.want {
			t.Errorf("%s: got %s, want %s", name, got, tc.want)
		}
	}
}

func TestEstimate_SlowResponse(t *testing.T) {
	for wall, want := range map[time.Duration]origin{0: 0, 4 * time.Second: 0, time.Minute: 56 * time.Second} {
		if got := estimate(int64(wall), 0, 4*time.Second, 0); got != want {
			t.Errorf("a clock that showed %v has the origin %v, want %v", wall, got, want)
		}
	}
}
