// Package session keeps sessions alive and expires them, which is how leases end when
// their holder is gone.
package session
