package jepsen

import "time"

// Plague is the former name of [FaultSet].
//
// Deprecated: Use [FaultSet].
type Plague = FaultSet

// Plagues is the former name of [FaultSets].
//
// Deprecated: Use [FaultSets].
func Plagues() []FaultSet { return FaultSets() }

// ChoosePlagues is the former name of [ChooseFaultSets].
//
// Deprecated: Use [ChooseFaultSets].
func ChoosePlagues(names []string) ([]FaultSet, error) { return ChooseFaultSets(names) }

// PlagueNames is the former name of [FaultSetNames].
//
// Deprecated: Use [FaultSetNames].
func PlagueNames(all []FaultSet) []string { return FaultSetNames(all) }

// Visitation is the former name of [BalancedSchedule].
//
// Deprecated: Use [BalancedSchedule].
func Visitation(seed int64, faults []FaultSet, nodes []string, length time.Duration) []Step {
	return BalancedSchedule(seed, faults, nodes, length)
}

// Doom is the former name of [CrashPoint].
//
// Deprecated: Use [CrashPoint].
type Doom = CrashPoint

// Insides is the former name of [FailpointCluster].
//
// Deprecated: Use [FailpointCluster].
type Insides = FailpointCluster

// Trouble is the former name of [DiskFailure].
//
// Deprecated: Use [DiskFailure].
type Trouble = DiskFailure

// Rest is the former name of [SteadyState].
//
// Deprecated: Use [SteadyState].
type Rest = SteadyState

// Promise is the former name of [Guarantee].
//
// Deprecated: Use [Guarantee].
type Promise = Guarantee

// Bookkeeper is the former name of [JobClient].
//
// Deprecated: Use [JobClient].
type Bookkeeper = JobClient
