// Package propose gets commands into the raft log: it batches them, forwards them to the
// leader, and retries them under an ID so that each is applied at most once.
//
// propose.go has the queue, and window.go the request IDs. batch.go encodes, forwards and commits
// the batches, and group.go decides when one waits for more commands.
package propose
