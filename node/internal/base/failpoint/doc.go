// Package failpoint names the points at which tests may crash or delay a node, and holds the
// hooks that do so.
//
// failpoint.go lists the points, hooks.go has the hooks, and defects.go has the switches for
// planted bugs. All three are for tests only.
package failpoint
