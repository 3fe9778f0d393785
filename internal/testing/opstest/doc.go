// Package opstest bounds the time without work during ordinary operations, such as restarts and
// rollouts. It simulates Compose and Kubernetes with the settings in deploy/, and has only tests.
package opstest
