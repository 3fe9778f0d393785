// Package datadir locks the data directory and keeps the small files in it: the
// node's identity, its peers' addresses, and the point at which it joined.
package datadir
