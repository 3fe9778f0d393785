package api

import (
	"testing"
	"testing/synctest"
	"time"
)

// The test sleeps in a bubble.
func TestClientLoad(t *testing.T) {
	const ttl = 10 * time.Second
	for _, c := range []struct {
		name              string
		backlog           int64
		took, ttl         time.Duration
		shortOfCPU        bool
		overloaded, stays bool
	}{
		{name: "burst", backlog: 1000, took: slowRequest / 2, ttl: ttl, shortOfCPU: true},
		{name: "busy program with few clients", backlog: 10, took: 2 * time.Second, ttl: ttl, shortOfCPU: true},
		{name: "no quorum", backlog: 1000, took: 5 * time.Second},
		{name: "slow link and long TTL", backlog: 1000, took: 2 * time.Second, ttl: time.Minute},
		{name: "slow leader", backlog: 100, took: 2 * time.Second, ttl: ttl, overloaded: true},
		{name: "short of CPU", backlog: 100, took: time.Second, shortOfCPU: true, overloaded: true, stays: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			var l clientLoad
			check := func(when string, want bool) {
				if got := l.overloaded(); got != want {
					t.Errorf("%s, %s: overloaded is %v", c.name, when, got)
				}
			}
			l.backlog.Store(c.backlog)
			l.record(c.took, c.ttl, c.shortOfCPU)
			check("at first", c.overloaded)
			l.record(time.Millisecond, ttl, false)
			check("after a quick keep-alive", c.stays)
			time.Sleep(cpuRecovery)
			check("later", false)
		})
	}
}
