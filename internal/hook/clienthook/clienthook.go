// Package clienthook lets the CLI, the fault-injection tests and the benchmarks control a client, without
// adding to the exported API of package client.
package clienthook

import (
	"net/http"
	"time"
)

// Hooks are the hooks of one client. Every field is optional.
type Hooks struct {
	// Transport carries all requests.
	Transport http.RoundTripper
	// Now replaces the boot clock.
	Now func() time.Duration
	// Inherited is called, under the client's mutex, when a grant inherits its session's validity.
	Inherited func()
}

// Attach adds h to a *client.Client that has not been used yet. It is set when package client is
// imported.
var Attach func(client any, h Hooks)

// Renew makes a *client.Session send its next keep-alive now, and waits until a keep-alive has been
// confirmed and applied, or the session has ended. It is set when package client is imported.
var Renew func(session any) error

// HolderPrefix returns a client.AcquireOption that starts the holder's name with the prefix of an
// fsm.HolderKind. It is set when package client is imported.
var HolderPrefix func(prefix string) any
