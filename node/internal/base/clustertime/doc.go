// Package clustertime tells the time of day in a way that one wrong wall clock does not affect.
//
// Each node compares its wall clock with those of up to four other members, and takes the median
// as the cluster's time. It keeps the result relative to its boot clock, so a step of its own wall
// clock has no effect until a comparison confirms it. A wall clock that is within [Tolerance] of
// the cluster's time is used as it is.
//
// Log entries are stamped with this time, and schedules are due by it. Leases do not depend on it.
package clustertime
