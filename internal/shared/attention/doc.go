// Package attention decides which work needs an operator's attention. Status, metrics, the log
// and the dashboard all show its one list.
//
// Pure functions turn the replicated state into findings. What the state cannot show, such as a
// refused declaration or a singleton whose instances are all draining, comes from the sources
// that the declaring code registers. A Tracker lists a finding once it has lasted long enough to
// be more than a handover. It measures that on the monotonic clock, so a wrong timestamp in the
// state neither adds nor hides an entry.
package attention
