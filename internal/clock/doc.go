// Package clock is the source of time for leases: a boot clock that keeps running
// while the host is suspended, timers on it, and a fake for tests.
package clock
