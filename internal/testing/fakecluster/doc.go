// Package fakecluster runs the real lease protocol on a fake raft and network, for
// tests that decide each election and partition themselves.
package fakecluster
