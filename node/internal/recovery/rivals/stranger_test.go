package rivals

import (
	"strings"
	"testing"
	"time"
)

func TestSameService(t *testing.T) {
	for _, c := range []struct {
		a, b string
		want bool
	}{
		{"1 2 3", "1 2 3", true},
		{"1", "1 2 3", true},
		{"1 2 3 4 5 6 7", "1", true},
		{"1 2 3 4", "0 1 2 3", true},
		{"1 2 x", "x y z", false},
		{"1 2 x", "x y z 2", false},
	} {
		a, b := strings.Fields(c.a), strings.Fields(c.b)
		if sameService(a, b) != c.want || sameService(b, a) != c.want {
			t.Errorf("%q and %q: want %v", c.a, c.b, c.want)
		}
	}
}

func TestContact_IgnoreFor(t *testing.T) {
	f := strings.Fields
	for name, c := range map[string]struct {
		Contact
		want time.Duration
	}{
		"the same replicas":            {Contact{Addr: "1", ReplicaAddrs: f("1 2 3"), JoinAddrs: f("1 2 3"), Widest: 3}, 0},
		"a single host":                {Contact{Addr: "x", ReplicaAddrs: f("x y z"), JoinAddrs: f("1 2 x"), Widest: 1}, 0},
		"a reused address":             {Contact{Addr: "x", ReplicaAddrs: f("x y z"), JoinAddrs: f("1 2 x"), Widest: 3}, staleLimit},
		"an address that is not ours":  {Contact{Addr: "y", ReplicaAddrs: f("x y z"), JoinAddrs: f("1 2 x"), Widest: 3}, Forever},
		"only this node is listed":     {Contact{Addr: "y", ReplicaAddrs: f("x y z"), JoinAddrs: f("x"), Widest: 1, Alone: true}, aloneLimit},
		"no answer":                    {Contact{Addr: "1", ReplicaAddrs: f("1 2 3"), Alone: true}, Forever},
		"no answer, but a former peer": {Contact{Addr: "1", ReplicaAddrs: f("1 2 3"), Alone: true, Known: true}, aloneLimit},
	} {
		if got := c.IgnoreFor(); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}
