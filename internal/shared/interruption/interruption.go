// Package interruption has the rule for scheduled runs that a drain or shutdown interrupts.
package interruption

import "github.com/miwnode/miwnode/fsm"

// MaxRepeats is how often such a run is started again by default.
const MaxRepeats = 10

// AtMostOnceLabel marks the workload of a schedule that starts no run again. It is stored: do not rename it.
const AtMostOnceLabel = "at_most_once"

// Repeats reports whether a run is started again by default. run may be nil.
func Repeats(run *fsm.ScheduledRun) bool {
	return run.GetInterrupted() && run.Interruptions < MaxRepeats
}
