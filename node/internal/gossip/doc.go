// Package gossip spreads node addresses and detects silent nodes, using memberlist.
package gossip
