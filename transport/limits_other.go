//go:build !unix

package transport

import "math"

func maxDescriptors() uint64 { return math.MaxUint64 }
