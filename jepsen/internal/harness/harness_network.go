package harness

import "time"

// Network connects the nodes of a cluster of processes. The implementations are [Namespaces],
// which needs root, and [Loopback].
type Network interface {
	// Name returns the name of the implementation.
	Name() string
	// Can returns nil if the network supports VerbCut, VerbShape or VerbAddress, or else the
	// reason.
	Can(Verb) error
	// Cut silently drops all traffic from one node to another, until Mend.
	Cut(from, to string) error
	Mend(from, to string) error
	// Shape delays and drops some of the traffic from one node to another. Zero values restore
	// the link.
	Shape(from, to string, delay, jitter time.Duration, loss float64) error
	// Close releases all resources of the network.
	Close()

	// address returns the address at which other nodes reach a node.
	address(node string) string
	// flags returns the node's network flags for `miwnode start`.
	flags(node string) []string
	// exec returns the prefix that runs a command on the node's host.
	exec(node string) []string
}
