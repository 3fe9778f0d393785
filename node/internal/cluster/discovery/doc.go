// Package discovery keeps what a node has learned about other nodes, from its join names, from
// discovery requests and from gossip. Package join makes most of those requests and runs gossip. The
// other components read the results from [Members].
package discovery
