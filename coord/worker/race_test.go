//go:build race

package worker_test

// scale divides the size of tests, which run ten times slower under the race detector.
const scale = 10
