// Package guardclient connects a node to its guard process. It starts the guard, sends it the
// deadline of the node's sessions, and spawns commands under it.
package guardclient
