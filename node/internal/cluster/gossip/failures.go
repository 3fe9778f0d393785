package gossip

import (
	"net"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
)

// SendFailures counts what gossip could not send. Occasional packet loss is not counted.
type SendFailures struct {
	Packets atomic.Uint64 // packets that the network refused
	Probes  atomic.Uint64 // probes that needed TCP while UDP counts as blocked
	Streams atomic.Uint64 // streams whose dial or handshake failed
}

// countingTransport counts failed sends. Memberlist only logs some of them and discards others,
// such as the dial of a fallback probe. It sends through these two methods alone.
type countingTransport struct {
	memberlist.NodeAwareTransport
	failures *SendFailures
}

// WriteToAddress implements memberlist.NodeAwareTransport.
func (t countingTransport) WriteToAddress(b []byte, addr memberlist.Address) (time.Time, error) {
	at, err := t.NodeAwareTransport.WriteToAddress(b, addr)
	if err != nil {
		t.failures.Packets.Add(1)
	}
	return at, err
}

// DialAddressTimeout implements memberlist.NodeAwareTransport.
func (t countingTransport) DialAddressTimeout(addr memberlist.Address, timeout time.Duration) (net.Conn, error) {
	conn, err := t.NodeAwareTransport.DialAddressTimeout(addr, timeout)
	if err != nil {
		t.failures.Streams.Add(1)
	}
	return conn, err
}
