// Package ownertest has a simulation for injected delays. It runs every kind of work on hundreds of
// keys, and checks only that each key has one owner and that no grant ends before its work does.
package ownertest
