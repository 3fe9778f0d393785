// Package runtimetest is a conformance suite for implementations of worker.Runtime. Only the
// authors of a runtime need it.
//
// # Overview
//
// A [Kit] describes the runtime under test: how to make a worker with each
// [Behaviour], and which programs the runtime must refuse to load.
//
//	func TestRuntime(t *testing.T) {
//		runtimetest.Run(t, runtimetest.Kit{Runtime: …, Program: …})
//	}
//
// # Guarantees
//
// A runtime that passes loads and unloads workers, runs a unit repeatedly, forwards
// the request to finish, stops a run when its context is done, logs all output under
// the worker's name before Run returns, and returns typed errors.
//
// # Concurrency
//
// The subtests run sequentially. Some run several workers at once.
//
// # Errors
//
// Any violation fails the test. A call that does not return fails it after [Patience].
//
// # Testing
//
// The func, exec and wasm runtimes all run this suite.
package runtimetest
