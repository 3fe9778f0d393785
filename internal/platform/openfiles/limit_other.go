//go:build !unix

package openfiles

import "math"

// Limit returns the largest value: this system has no such limit.
func Limit() uint64 { return math.MaxUint64 }
