// Package advertise chooses which of a machine's addresses a node gives to its peers. [Routes]
// decides, and [Watcher] applies the choice while the node runs.
package advertise
