// Package failpoint names the points at which tests may crash or delay a node, and holds the
// hooks that do so.
//
// failpoint.go lists the points, and hooks.go has the hooks. Both are for tests only.
package failpoint
