// Package readindex serves reads at a requested consistency, and verifies with a quorum that
// the leader still leads.
//
// reader.go has the reads and verifier.go the quorum check. Both share one call among
// concurrent callers through flight.go.
package readindex
