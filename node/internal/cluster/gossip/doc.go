// Package gossip spreads node addresses and detects silent nodes, using memberlist. The
// acknowledgement of each probe carries a report, from which every node learns the lag, release
// and certificate of every other.
package gossip
