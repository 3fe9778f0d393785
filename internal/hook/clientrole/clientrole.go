// Package clientrole lets the HTTP API tell the node which commands the role client has asked for.
// The mark travels in a context, because api.Node is an interface that users implement.
package clientrole

import "context"

type key struct{}

// Mark returns a context in which Node.Propose charges commands to the role client.
func Mark(ctx context.Context) context.Context { return context.WithValue(ctx, key{}, true) }

// Marked reports whether ctx derives from a call of Mark.
func Marked(ctx context.Context) bool { return ctx.Value(key{}) != nil }
