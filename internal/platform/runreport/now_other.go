//go:build !linux

package runreport

import "time"

var started = time.Now()

// Now is comparable only within one process. The process tier needs Linux.
func Now() time.Duration { return time.Since(started) }
