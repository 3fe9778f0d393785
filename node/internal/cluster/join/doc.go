// Package join gets a node into a cluster and keeps it there. A [Joiner] listens on the cluster
// port, discovers peers, joins their cluster or bootstraps one with them, runs gossip, and looks for
// the cluster again whenever no leader is known. It also serves those requests for other nodes.
//
// Package bootstrap decides when a node may create a cluster.
package join
