//go:build !linux

package sockowner

import "errors"

// Supported reports whether Peer works on this operating system.
const Supported = false

func owner(query) (uint32, error) { return 0, errors.ErrUnsupported }
