// Package core holds what every component of a node uses: its settings, identity and data
// directory, raft, the replica, and calls to peers. Each component embeds a [Core].
//
// State that only some components use belongs to one of them, and so does every background loop.
package core
