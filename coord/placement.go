package coord

import "github.com/miwnode/miwnode/coord/placement"

// This file re-exports package placement.

// None is the instance index that means no instance.
const None = placement.None

// Assigner decides which instance runs which workload of a group. See
// [placement.Assigner].
type Assigner = placement.Assigner

// AssignerFunc adapts a function to [Assigner].
type AssignerFunc = placement.AssignerFunc

// Sticky, the default [Assigner], keeps loads even with as few moves as
// possible. See [placement.Sticky].
type Sticky = placement.Sticky

// Balanced is an [Assigner] that gives each instance a contiguous range of the
// sorted keys. See [placement.Balanced].
type Balanced = placement.Balanced

// Primary is an [Assigner] that gives all workloads to the instance that joined
// first. See [placement.Primary].
type Primary = placement.Primary

// Problem is the input of an [Assigner]. See [placement.Problem].
type Problem = placement.Problem

// WorkloadInfo describes a workload of a [Problem]. See [placement.WorkloadInfo].
type WorkloadInfo = placement.WorkloadInfo

// InstanceInfo describes an instance of a [Problem]. See [placement.InstanceInfo].
type InstanceInfo = placement.InstanceInfo

// Assignment is the result of an [Assigner]. See [placement.Assignment].
type Assignment = placement.Assignment

// AssignError reports an invalid result or a panic of an [Assigner]. See
// [placement.AssignError].
type AssignError = placement.AssignError

// Move is a change of a workload's owner. See [placement.Move].
type Move = placement.Move

// MoveLimits limits concurrent rebalancing moves. See [placement.MoveLimits].
type MoveLimits = placement.MoveLimits

// Cause is the reason for a [Move].
type Cause = placement.Cause

// Causes of moves, most urgent first. See [placement.Cause].
const (
	CauseOwnerless  = placement.CauseOwnerless
	CauseDraining   = placement.CauseDraining
	CauseUndeclared = placement.CauseUndeclared
	CausePinned     = placement.CausePinned
	CauseRebalance  = placement.CauseRebalance
)

// Place calls a and validates its result. See [placement.Place].
func Place(a Assigner, p Problem) (Assignment, error) { return placement.Place(a, p) }

// Moves returns the moves that lead from the current owners to the given
// assignment. See [placement.Moves].
func Moves(p Problem, to Assignment, limits MoveLimits) (now, later []Move) {
	return placement.Moves(p, to, limits)
}

// AssignerName returns the name of a. See [placement.AssignerName].
func AssignerName(a Assigner) string { return placement.AssignerName(a) }

// AssignerOf returns the built-in [Assigner] with the given name; "" means
// [Sticky].
func AssignerOf(name string) (Assigner, error) { return placement.AssignerOf(name) }
