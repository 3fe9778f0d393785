//go:build !unix

package harness

import (
	"errors"
	"os"
)

func tryLock(*os.File) error { return errors.ErrUnsupported }

func liftFileSizeLimit() {}
