// Package readindex serves reads at a requested consistency, and verifies with a
// quorum that the leader still leads.
package readindex
