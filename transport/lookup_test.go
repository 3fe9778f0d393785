package transport_test

import (
	"context"
	"encoding/binary"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/transport"
)

// serveDNS returns a resolver that asks a server on loopback. zone maps "TYPE name" to addresses,
// to SRV targets, or to SERVFAIL, NXDOMAIN or DROP. Other queries get an empty answer.
func serveDNS(t *testing.T, zone map[string]string) *net.Resolver {
	server, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = server.Close() })
	go func() {
		for q := make([]byte, 1500); ; {
			_, from, err := server.ReadFrom(q)
			if err != nil {
				return
			}
			if reply := dnsReply(q, zone); reply != nil {
				_, _ = server.WriteTo(reply, from)
			}
		}
	}()
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		c, err := new(net.Dialer).DialContext(ctx, "udp", server.LocalAddr().String())
		if err == nil {
			context.AfterFunc(ctx, func() { _ = c.Close() })
		}
		return c, err
	}}
}

func dnsReply(q []byte, zone map[string]string) []byte {
	name, at := "", 12
	for ; q[at] != 0; at += 1 + int(q[at]) {
		name += string(q[at+1:][:q[at]]) + "."
	}
	kind := map[byte]string{1: "A", 28: "AAAA", 33: "SRV"}[q[at+2]]
	reply := slices.Concat(q[:2], []byte{0x85, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}, q[12:at+5])
	for record := range strings.FieldsSeq(zone[kind+" "+name]) {
		var data []byte
		switch {
		case record == "DROP":
			return nil
		case record == "SERVFAIL":
			reply[3] |= 2
			return reply
		case record == "NXDOMAIN":
			reply[3] |= 3
			return reply
		case kind == "A":
			data = net.ParseIP(record).To4()
		case kind == "AAAA":
			data = net.ParseIP(record)
		default:
			data = []byte{0, reply[7], 0, 0, 0, 99} // priority, weight and port
			for label := range strings.SplitSeq(record, ".") {
				data = append(append(data, byte(len(label))), label...)
			}
		}
		reply[7]++
		reply = slices.Concat(reply, []byte{0xc0, 12}, q[at+1:at+5], []byte{0, 0, 0, 0}, binary.BigEndian.AppendUint16(nil, uint16(len(data))), data)
	}
	return reply
}

func TestOS_LookupOutlastsASilentNameserver(t *testing.T) {
	working := serveDNS(t, map[string]string{"SRV peers.test.": "v4.test.", "A v4.test.": "192.0.2.1"})
	var asked atomic.Bool
	resolver := &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, server string) (net.Conn, error) {
		if !asked.Swap(true) {
			<-t.Context().Done()
		}
		return working.Dial(ctx, network, server)
	}}
	found := make(chan []string, 1)
	go func() {
		addrs, _ := transport.OSWith(resolver, "192.0.2.9").Lookup(t.Context(), "srv:peers.test.")
		found <- addrs
	}()
	select {
	case got := <-found:
		if !slices.Equal(got, []string{"192.0.2.1:99"}) {
			t.Errorf("got %v", got)
		}
	case <-time.After(time.Minute):
		t.Error("the lookup waits for the first query")
	}
}

func TestOS_EachNameserverIsAskedAlone(t *testing.T) {
	var dialed []string
	resolvers := transport.PerNameserver(&net.Resolver{PreferGo: true, Dial: func(_ context.Context, _, server string) (net.Conn, error) {
		dialed = append(dialed, server)
		return nil, net.ErrClosed
	}})
	for i, order := range []string{"b c a", "a b c", "c a b"} { // as with "options rotate"
		for server := range strings.FieldsSeq(order) {
			_, _ = resolvers[i].Dial(t.Context(), "udp", server)
		}
	}
	if got := strings.Join(dialed, " "); got != "b c a" {
		t.Errorf("dialed %s", got)
	}
}

func TestOS_DialTriesEveryAddressOfAName(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	network := transport.OSWith(serveDNS(t, map[string]string{"A peer.test.": "127.0.0.1", "AAAA peer.test.": "::1"}), "2001:db8::9")
	c, err := network.DialContext(t.Context(), strings.Replace(l.Addr().String(), "127.0.0.1", "peer.test.", 1))
	if err != nil {
		t.Fatal(err)
	}
	_ = c.Close()
}

func TestOS_PartialLookupHasAddressesAndAnError(t *testing.T) {
	testenv.SkipSlow(t)
	resolver := serveDNS(t, map[string]string{
		"A v4.test.": "192.0.2.1", "AAAA v6.test.": "2001:db8::1",
		"A failing.test.": "SERVFAIL", "AAAA failing.test.": "SERVFAIL",
		"A gone.test.": "NXDOMAIN", "AAAA gone.test.": "NXDOMAIN",
		"A silent.test.": "DROP", "AAAA silent.test.": "DROP",
		"A a-fails.test.": "SERVFAIL", "AAAA a-fails.test.": "2001:db8::1",
		"A a-drops.test.": "DROP", "AAAA a-drops.test.": "2001:db8::1",
		"A aaaa-fails.test.": "192.0.2.1", "AAAA aaaa-fails.test.": "SERVFAIL",
		"A aaaa-drops.test.": "192.0.2.1", "AAAA aaaa-drops.test.": "DROP",
		"AAAA only-aaaa-fails.test.": "SERVFAIL",
		"SRV good.test.":             "v4.test. v6.test.",
		"SRV one-fails.test.":        "failing.test. v4.test.",
		"SRV one-gone.test.":         "gone.test. v4.test.",
		"SRV one-silent.test.":       "silent.test. v4.test.",
		"SRV one-partial.test.":      "a-fails.test.",
		"SRV malformed.test.":        "no!name.test. v4.test.",
		"SRV all-fail.test.":         "failing.test. gone.test.",
		"SRV failing.test.":          "SERVFAIL",
	})
	const ipv4, ipv6 = "192.0.2.9", "2001:db8::9"
	for _, c := range []struct{ name, local, want, wantErr string }{
		{"v4.test.", ipv6, "192.0.2.1:7400", ""},
		{"v6.test.", ipv4, "[2001:db8::1]:7400", ""},
		{"[fe80::1%eth0]:99", ipv6, "[fe80::1%eth0]:99", ""},
		{"fe80::1%eth0", ipv6, "[fe80::1%eth0]:7400", ""},
		{"[2001:DB8:0::1]:99", ipv6, "[2001:db8::1]:99", ""},
		{"gone.test.", ipv4, "", "no such host"},
		{"failing.test.", ipv4, "", "server misbehaving"},
		{"a-fails.test.", ipv4, "[2001:db8::1]:7400", "partial"},
		{"a-drops.test.", ipv6, "[2001:db8::1]:7400", "partial"},
		{"aaaa-fails.test.", ipv6, "192.0.2.1:7400", "partial"},
		{"aaaa-drops.test.", ipv6, "192.0.2.1:7400", "partial"},
		{"aaaa-fails.test.", ipv4, "192.0.2.1:7400", ""},
		{"aaaa-drops.test.", ipv4, "192.0.2.1:7400", ""},
		{"only-aaaa-fails.test.", ipv4, "", "server misbehaving"},
		{"srv:good.test.", ipv4, "192.0.2.1:99 [2001:db8::1]:99", ""},
		{"srv:one-fails.test.", ipv4, "192.0.2.1:99", "partial: 1 of its 2 targets failed: lookup failing.test."},
		{"srv:one-gone.test.", ipv4, "192.0.2.1:99", "partial: 1 of its 2 targets failed: lookup gone.test."},
		{"srv:one-silent.test.", ipv4, "192.0.2.1:99", "partial: 1 of its 2 targets failed: lookup silent.test."},
		{"srv:one-partial.test.", ipv4, "[2001:db8::1]:99", "partial"},
		{"srv:malformed.test.", ipv4, "192.0.2.1:99", "invalid names"},
		{"srv:all-fail.test.", ipv4, "", "2 of its 2 targets failed"},
		{"srv:failing.test.", ipv4, "", "server misbehaving"},
	} {
		t.Run(c.name+" from "+c.local, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			got, err := transport.OSWith(resolver, c.local).Lookup(ctx, c.name)
			if strings.Join(got, " ") != c.want || (err == nil) != (c.wantErr == "") || err != nil && !strings.Contains(err.Error(), c.wantErr) {
				t.Errorf("got %v, %v; want [%s], %q", got, err, c.want, c.wantErr)
			}
		})
	}
}
