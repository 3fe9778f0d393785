// Package api serves a node's HTTP API: JSON, server-sent events, metrics and health probes. It is for
// programs that run a node without an App. Applications serve the API with the handlers of miwnode.App,
// and take leases over it with package client.
// Only the names that the manual or package miwnode uses are stable. The others may change in any release.
//
// # Overview
//
// [Handler] returns an http.Handler for one node, which can be mounted in any mux:
//
//	mux.Handle("/miw/", http.StripPrefix("/miw", api.Handler(n, api.WithToken(token))))
//
// The http.Server that serves it should set [ConnContext].
//
// [Server] serves the handler on a unix socket in the node's data directory and on a TCP
// address. A handler without an App manages only workers that run on other nodes.
// openapi.yaml describes every route and field. [OpenAPI] returns it, and tests check it
// against the code.
//
// # Roles
//
// A token has the role admin ([WithToken]), read ([WithReadToken]) or client
// ([WithClientToken]). A handler without tokens gives the role admin to its process's own user
// and to root; see [Handler]. A role that may not make a request gets permission_denied. The
// handler also serves a dashboard at /ui/, whose files need no token.
//
// # Guarantees
//
// Every request finishes by its deadline with one of three outcomes: done, refused or
// uncertain. The parameter ?timeout= sets the deadline. The default is 5 s, plus the wait for
// an acquire, and 2 minutes for a leave. Event streams and backups have no default deadline.
//
// A request is refused with invalid_argument, and changes nothing, if it has an unknown query
// parameter or if its body has an unknown or repeated field, a wrong type, trailing data, or
// more than 1 MiB (8 MiB for a group, 16 MiB for an artifact). The error names the problem.
// Every response carries the revision of the state it was built from.
//
// Reads and event streams return not_ready until the replica has caught up with a leader once
// since the node started, and after the node has failed. Status, members, health and metrics
// always respond.
//
// A client that disconnects while waiting for a lease leaves the queue immediately, or within
// two seconds if it had begun to send another request. A grant that the client cannot have
// seen is released, unless an earlier or later request of the same holder received it.
//
// An event stream has no gaps. The reader gets every event after its starting position, or a
// resync event with the revision from which to reread the state. A stream that is resumed from
// the last ID received, on any node, repeats no event. A slow reader affects only its own
// connection.
//
// Connections, event streams, watches and waiting acquires are limited; see [WithMaxConnections].
// Bodies over 8 KiB share a budget of 8 MiB per handler.
//
// # Concurrency
//
// A Handler is safe for concurrent use and holds no lock for the duration of a request. It
// reads the node's local replica, so reads and writes do not block each other.
//
// # Errors
//
// An error response has the form {"error": {"code", "message", "detail"}}, with the codes of
// package fsm. Some no_quorum and not_ready errors have a detail such as {"reason": "no_cluster"};
// openapi.yaml lists the reasons.
package api
