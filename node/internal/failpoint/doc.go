// Package failpoint names the points at which tests may crash or delay a node, and
// holds the hooks that do so.
package failpoint
