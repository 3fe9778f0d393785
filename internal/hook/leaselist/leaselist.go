// Package leaselist lets the HTTP API renew a session without listing its leases. The request
// travels in a context, because api.Node is an interface that users implement.
package leaselist

import "context"

type omitKey struct{}

// Omit returns a context in which Node.KeepAlive leaves the leases out of its response. The
// caller reads them from a later View of the same node, which also covers the keep-alive.
func Omit(ctx context.Context) context.Context { return context.WithValue(ctx, omitKey{}, true) }

// Omitted reports whether ctx derives from a call of Omit.
func Omitted(ctx context.Context) bool { return ctx.Value(omitKey{}) != nil }
