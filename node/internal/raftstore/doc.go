// Package raftstore makes raft's log, term, vote and snapshots durable.
package raftstore
