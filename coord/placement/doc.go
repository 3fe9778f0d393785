// Package placement decides which instance of a group runs which workload. It is for programs
// that replace a group's default assigner with another built-in one or with their own. Other
// applications do not need it.
//
// An [Assigner] maps a [Problem] (workloads, instances and current owners) to an
// [Assignment]. Three are built in:
//
//   - [Sticky], the default, keeps loads even with as few moves as possible.
//   - [Balanced] gives each instance a contiguous range of the sorted keys.
//   - [Primary] gives all workloads to the instance that joined first.
//
// [Place] calls an Assigner and validates its result. [Moves] turns the result
// into an ordered list of moves and limits how many serve only to rebalance.
//
// The package is pure: it reads no clock, leaves no goroutine and does not
// contact the cluster. The planner in package coord builds the Problem and
// proposes the moves. Package coord also re-exports every name declared here, so
// an application does not need to import this package.
package placement
