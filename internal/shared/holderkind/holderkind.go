// Package holderkind defines the prefixes of holder names by which the history tells work from
// locks. The replicated state depends on them, so they never change.
package holderkind

const (
	// Runner marks work that should always have an owner. Every release names its runners so.
	Runner = "runner"
	// Job marks a command that runs from time to time.
	Job = "miw-job"
)
