//go:build !linux

package localcluster

import (
	"errors"
	"time"
)

func cpuTime([]int) (time.Duration, error) { return 0, errors.ErrUnsupported }
