// Package rivals finds other clusters of the same service, and decides which one continues.
// DESIGN.md lists the rules.
//
// [Monitor], in the files monitor*.go, makes the calls and acts on the outcome. The other files
// only decide, and do no I/O.
package rivals
