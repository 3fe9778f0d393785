// Package server implements "miwnode start", which runs a node together with its HTTP
// API, singletons, groups and workers.
//
// settings.go merges flags, environment variables and the config file. config.go
// validates the result and converts it to the configuration of each component, and
// preflight.go adds the checks of --check-config that depend on the host. start.go runs
// the components until a signal arrives, and reload.go applies changed files at SIGHUP.
// The node's guard runs the commands of singletons (singleton.go), groups (groups.go,
// groupmember.go) and workers (workers.go).
package server
