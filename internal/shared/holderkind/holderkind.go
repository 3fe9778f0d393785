// Package holderkind defines the prefixes of holder names by which the history tells work from
// locks. The replicated state depends on them, so they never change.
package holderkind

import "strings"

const (
	// Runner marks work that should always have an owner. Every release names its runners so.
	Runner = "runner"
	// Job marks a command that runs from time to time.
	Job = "miw-job"
	// Once marks a Runner whose work runs once. Releases up to 0.4.0 name it like any other.
	Once = Runner + "-once"
	// Spread marks a Runner that competes by the work of its node, not by its place in the queue.
	Spread = Runner + "-spread"
	// Slot marks a Job that waits indefinitely for a slot of its key, as a singleton does for the key.
	Slot = Job + "-slot"
)

// OnceAdvice explains why a Once is not treated as a singleton.
const OnceAdvice = "it is a Once, which cannot be paused or moved because other work waits for it; to stop it, deploy a version without it"

// IsSingleton reports whether the name of a holder is that of a singleton.
func IsSingleton(holder string) bool {
	return strings.HasPrefix(holder, Runner+"-") && !strings.HasPrefix(holder, Once+"-") || strings.HasPrefix(holder, Slot+"-")
}
