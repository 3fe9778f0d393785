//go:build race

package worker_test

// scale divides the size of long tests, which run ten times slower under the race detector.
func scale() int { return 10 }
