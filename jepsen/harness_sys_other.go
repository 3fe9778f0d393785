//go:build !unix

package jepsen

import (
	"errors"
	"os"
)

func tryLock(*os.File) error { return errors.ErrUnsupported }

func liftFileSizeLimit() {}
