package advertise

import (
	"net/netip"
	"strings"
	"testing"
)

func TestChoose(t *testing.T) {
	a, b, none := IP("10.0.0.1"), IP("[2001:db8::2]:7400"), netip.Addr{}
	for _, c := range []struct {
		name                            string
		fromA, fromB                    int
		listed, unusable, current, want netip.Addr
	}{
		{name: "no peers", want: a},
		{name: "no peers any more", current: b, want: b},
		{name: "route", fromB: 1, current: a, want: b},
		{name: "dual stack", fromA: 2, fromB: 2, want: a},
		{name: "dual stack with a partial answer", fromA: 2, fromB: 1, current: b, want: b},
		{name: "one stale peer", fromA: 1, fromB: 3, want: b},
		{name: "the join name is a virtual address, and no peer is known", listed: b, want: a},
		{name: "the join name is a virtual address", fromA: 1, listed: b, want: a},
		{name: "certificate", fromA: 2, unusable: a, want: b},
		{name: "address is gone", current: IP("10.0.0.9"), want: a},
	} {
		r := Routes{Local: []netip.Addr{a, b}, Peers: map[netip.Addr]int{a: c.fromA, b: c.fromB}, Listed: []netip.Addr{c.listed}}
		if got := r.Choose(c.current, func(ip netip.Addr) bool { return ip != c.unusable }); got != c.want {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
	if got := (Routes{}).Choose(a, nil); got != none {
		t.Errorf("without addresses: got %v", got)
	}
}

func TestForGossip(t *testing.T) {
	for _, c := range []struct{ resolved, own, current, want string }{
		{"127.0.1.1 fe80::1", "10.0.0.1", "", "10.0.0.1"},
		{"127.0.1.1 192.0.2.1", "10.0.0.1", "", "192.0.2.1"},
		{"2001:db8::1 10.0.0.1", "10.0.0.1", "", "10.0.0.1"},
		{"::1 127.0.0.1", "127.0.0.1", "", "127.0.0.1"},
		{"127.0.0.2", "127.0.0.1", "", "127.0.0.2"},
		{"192.0.2.1 192.0.2.2", "10.0.0.1", "192.0.2.2", "192.0.2.2"},
		{"", "10.0.0.1", "192.0.2.2", "192.0.2.2"},
		{"", "10.0.0.1", "", "10.0.0.1"},
	} {
		if got := ForGossip(IPs(strings.Fields(c.resolved)), IP(c.own), IP(c.current)); got != IP(c.want) {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
