package localcluster

import (
	"fmt"
	"math/rand/v2"
	"net"
	"sync/atomic"
)

// FreeAddrs takes ports from below the range of outgoing connections, so that none of those takes
// a port before its server listens, or while it restarts. Each process goes through the ports in
// order from a random one, so it does not return a port again while a server is about to use it.
const firstPort, portCount = 10_000, 10_000

var (
	portOffset = rand.N[uint32](portCount)
	portsTried atomic.Uint32
)

// FreeAddrs returns n addresses on 127.0.0.1 that are currently unused for both TCP and UDP.
func FreeAddrs(n int) (addrs []string, err error) {
	for range portCount {
		if len(addrs) == n {
			return addrs, nil
		}
		addr := fmt.Sprint("127.0.0.1:", firstPort+(portOffset+portsTried.Add(1))%portCount)
		if err = checkFree(addr); err == nil {
			addrs = append(addrs, addr)
		}
	}
	return nil, fmt.Errorf("found %d of %d free ports: %w", len(addrs), n, err)
}

func checkFree(addr string) error {
	tcp, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	defer tcp.Close()
	udp, err := net.ListenPacket("udp", addr)
	if err != nil {
		return err
	}
	return udp.Close()
}

// PrivateHost returns a random loopback address, which works only on Linux. Nodes keep dialing
// stopped members, and restart on their old port, so parallel tests must not share a host.
func PrivateHost() string {
	return fmt.Sprintf("127.%d.%d.%d", 1+rand.N(254), rand.N(256), 1+rand.N(254))
}
