// Command embed is the program in the README. It embeds a node, and runs a singleton and a
// schedule until it is interrupted:
//
//	go run ./examples/embed
//
// The Go snippets in README.md and docs/ are copied from this directory.
package main
