// Package server implements "miwnode start". It adds commands to what an embedding program
// has too: the settings of internal/app/settings and the wiring of internal/app/service.
//
// flags.go declares the settings as flags. config.go adds the singletons, groups and crontabs
// to the parsed settings, and preflight.go adds the checks of --check-config that depend on the
// host. start.go runs the service until a signal arrives, and reload.go applies changed
// files at SIGHUP. The node's guard runs the commands of singletons (singleton.go), groups
// (groups.go, groupmember.go), crontab entries (crontabrun.go) and workers.
package server
