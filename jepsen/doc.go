// Package jepsen tests miwnode clusters under faults. It has no API for applications: [Command] is
// its only entry point, and may change in any release.
//
// Run "miwnode torture" to test real processes, or "go test ./jepsen" in a checkout to test
// simulated clusters. README.md describes the faults and the checks.
package jepsen
