// Package loadtest tests balancing by measured load, and the hold of a workload that kills its process, on
// real nodes in simulated time. The flags -from and -seeds select the traces.
package loadtest
