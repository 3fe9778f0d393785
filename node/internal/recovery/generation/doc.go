// Package generation tracks which generation of a cluster a node belongs to, and its standing there.
// It stops or restarts the node when another generation replaces its own. Packages rivals and
// autorecover decide the other changes of standing, and record them in the [Tracker].
package generation
