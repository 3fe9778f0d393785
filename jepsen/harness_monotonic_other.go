//go:build !linux

package jepsen

import "time"

var started = time.Now()

// monotonic is comparable only within one process. The process tier needs Linux.
func monotonic() time.Duration { return time.Since(started) }
