package transport_test

import (
	"bytes"
	"io"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/miwnode/miwnode/transport"
	"github.com/miwnode/miwnode/transport/memnet"
)

var packetKey = []byte("0123456789abcdef0123456789abcdef")

func withGossipKey(key []byte) option {
	return option{config: func(c *transport.Config) { c.GossipKey = key }}
}

// stranger returns a socket of a host that runs no node, and its address.
func stranger(t *testing.T, n *memnet.Net) (net.PacketConn, *net.UDPAddr) {
	host := n.Host("stranger")
	streams, packets, err := host.Listen(host.IP() + ":9")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { streams.Close(); packets.Close() })
	return packets, &net.UDPAddr{IP: net.ParseIP(host.IP()), Port: 9}
}

func sendPacket(t *testing.T, from net.PacketConn, to *member, packet []byte) {
	t.Helper()
	addr, err := net.ResolveUDPAddr("udp", to.Addr())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := from.WriteTo(packet, addr); err != nil {
		t.Fatal(err)
	}
	time.Sleep(time.Second)
}

func TestGossip_PacketFormats(t *testing.T) {
	const ping, alive, compound, compressed, checksum = 0, 4, 7, 9, 12
	for name, c := range map[string]struct {
		key    []byte
		body   []byte
		passes bool
	}{
		"encrypted":                     {packetKey, []byte{1, 'x'}, true},
		"encrypted with padding":        {packetKey, []byte{0, 'x'}, false},
		"plain despite a key":           {packetKey, []byte{alive, 'x'}, false},
		"simple":                        {nil, []byte{ping, 'x'}, true},
		"simple with a checksum":        {nil, []byte{checksum, 9, 9, 9, 9, alive}, true},
		"compound":                      {nil, []byte{compound, 2, 0, 2, 0, 1, ping, compressed, alive}, true},
		"compound with a checksum":      {nil, []byte{checksum, 9, 9, 9, 9, compound, 1, 0, 1, ping}, true},
		"compressed":                    {nil, []byte{compressed, 'x'}, false},
		"compressed with a checksum":    {nil, []byte{checksum, 0, 0, 0, 0, compressed}, false},
		"compressed part":               {nil, []byte{compound, 2, 0, 1, 0, 1, ping, compressed}, false},
		"nested compound":               {nil, []byte{compound, 1, 0, 5, compound, 1, 0, 1, compressed}, false},
		"compound without a count":      {nil, []byte{compound}, false},
		"compound without its lengths":  {nil, []byte{compound, 2, 0, 1}, false},
		"compound without a whole part": {nil, []byte{compound, 1, 0, 2, ping}, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := memnet.New(1)
				t.Cleanup(n.Close)
				m := listen(t, n, "n1", withGossipKey(c.key))
				received := m.Gossip().PacketCh()
				socket, _ := stranger(t, n)
				for _, label := range []string{"", "blue"} {
					packet, err := memberlist.AddLabelHeaderToPacket(c.body, label)
					if err != nil {
						t.Fatal(err)
					}
					sendPacket(t, socket, m, packet)
					if passed := len(received) > 0; passed != c.passes {
						t.Fatalf("with the label %q, the packet has passed: %t", label, passed)
					}
					if c.passes && !bytes.Equal((<-received).Buf, packet) {
						t.Errorf("with the label %q, the packet has changed", label)
					}
				}
			})
		})
	}
}

// The byte that names the encryption format is not authenticated. If it is changed, memberlist takes the
// last byte of the message for the length of a padding, and panics if the message is shorter.
func TestGossip_SurvivesAChangedEncryptionFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(1)
		t.Cleanup(n.Close)
		g := startGossip(t, listen(t, n, "n1", withGossipKey(packetKey)), packetKey, io.Discard)
		defer g.Shutdown()
		socket, addr := stranger(t, n)
		if err := g.SendToAddress(memberlist.Address{Addr: addr.String()}, bytes.Repeat([]byte{0xff}, 32)); err != nil {
			t.Fatal(err)
		}
		packet := make([]byte, 1500)
		size, _, err := socket.ReadFrom(packet)
		if err != nil {
			t.Fatal(err)
		}
		packet = slices.Clip(packet[:size])
		body, _, err := memberlist.RemoveLabelHeaderFromPacket(packet)
		if err != nil || body[0] != 1 {
			t.Fatalf("memberlist has sent %x: %v", packet, err)
		}
		body[0] = 0
		sendPacket(t, socket, g.m, packet)

		self, err := net.ResolveUDPAddr("udp", g.m.Addr())
		if err != nil {
			t.Fatal(err)
		}
		if _, err := g.Ping("n1", self); err != nil {
			t.Errorf("the node no longer answers a probe: %v", err)
		}
	})
}
