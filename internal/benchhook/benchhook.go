// Package benchhook lets the module bench drive package client, without adding to its exported API.
package benchhook

// Renew makes a *client.Session send its next keep-alive now, and waits until a keep-alive has been
// confirmed and applied, or the session has ended. It is set when package client is imported.
var Renew func(session any) error
