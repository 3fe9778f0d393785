// Package propose gets commands into the raft log: it batches them, forwards them to
// the leader, and retries them under an ID so that each is applied at most once.
package propose
