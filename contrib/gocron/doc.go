// Package miwgocron coordinates go-co-op/gocron v2 schedulers through an embedded miwnode node.
//
// A [Locker] lets the replicas compete for each run of a job. An [Elector] lets one replica run
// all jobs. gocron tells a job nothing about its lock or its leadership, so both have a Task
// method that gives the job its lease, for the fencing token, and cancels the job's context when
// the lease is lost.
//
// gocron does not pass on the time at which a run was due. Neither type can therefore make up for
// a missed run, or recognize a repeated one other than by its timing. The README lists the limits.
package miwgocron
