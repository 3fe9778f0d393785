// Package raftstore makes raft's log, term, vote and snapshots durable.
//
// # Where a write becomes durable
//
// A log entry becomes durable in wal.append (wal.go), which writes a batch of entries to the
// write-ahead log (WAL) with one write and one fdatasync. The path from raft is:
//
//	Store.StoreLogs -> [asyncAppender] -> Store.append -> walStore.append -> wal.append
//
// The only exception is a batch that is larger than the whole WAL: walStore.append commits it
// directly to bolt.
//
// On a follower, and on a leader that is the only voter, [Store.StoreLogs] returns after the
// sync. On a leader with other voters it normally queues the entries and returns at once, so
// that the write overlaps replication. The transport then withholds each follower's
// acknowledgement until [Store.WaitDurable] returns. The comment on asyncAppender gives the
// safety argument.
//
// Entries move from the WAL (the file "journal") to bolt (the file "raft.db") later, in
// batches. [Store.Close] does not move them, so raft.db alone can lack committed entries even
// after a clean shutdown. The term and the vote are committed directly to bolt.
//
// hashicorp/raft-wal also needs only one sync, but it would replace raft-boltdb and its files.
// tidwall/wal does not preallocate.
//
// checkBolt rejects unknown buckets and keys, so adding one to raft.db prevents a downgrade.
//
// # Files
//
//   - store.go: [Store], the log store and stable store that raft uses
//   - appender.go: the leader's write queue
//   - walstore.go: the WAL and bolt combined into one log
//   - wal.go: the WAL and its file format
//   - boltcheck.go: validation of raft.db before bolt opens it
//   - votegate.go: the rule that a newly joined node must not vote yet
//   - snapshots.go, snapshothealth.go: the snapshot store and its failures
//   - offline.go: access to the files of a stopped node
//   - failpoints.go: fault injection for tests
package raftstore
