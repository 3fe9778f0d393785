// Package apihook lets the HTTP API ask more of a node than api.Node offers. That interface cannot
// grow, because users implement it. Options travel in a context, so that they also reach a node
// that a user has wrapped.
package apihook

import "context"

// BatchMethods returns the batch methods of a *node.Node, which package api declares, and nil for
// any other value. It is set when package node is imported.
var BatchMethods func(node any) any

type (
	clientRoleKey struct{}
	omitLeasesKey struct{}
)

// WithClientRole returns a context in which Node.Propose charges commands to the role client.
func WithClientRole(ctx context.Context) context.Context {
	return context.WithValue(ctx, clientRoleKey{}, true)
}

// HasClientRole reports whether ctx derives from a call of WithClientRole.
func HasClientRole(ctx context.Context) bool { return ctx.Value(clientRoleKey{}) != nil }

// OmitLeases returns a context in which Node.KeepAlive leaves the leases out of its response. The
// caller reads them from a later View of the same node, which also covers the keep-alive.
func OmitLeases(ctx context.Context) context.Context {
	return context.WithValue(ctx, omitLeasesKey{}, true)
}

// LeasesOmitted reports whether ctx derives from a call of OmitLeases.
func LeasesOmitted(ctx context.Context) bool { return ctx.Value(omitLeasesKey{}) != nil }
