// Package datadir locks the data directory and keeps the small files in it: the node's
// identity, its peers' addresses, and the point at which it joined.
//
// # Files
//
//   - datadir.go: [Dir], its lock, and atomic writes of JSON files
//   - identity.go: the node ID, boot number and cluster ID
//   - location.go: detection of a copied or moved directory
//   - addressbook.go: the last known address of each peer
//   - admission.go: the term and index at which the node joined
//   - diverged.go: the marker of a replica that differs from the majority
//   - diskmonitor.go: slow writes and low disk space
//   - check.go: read-only checks before a start
package datadir
