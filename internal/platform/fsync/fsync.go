// Package fsync makes changes to a directory durable.
package fsync

import (
	"errors"
	"os"
	"runtime"
)

// Dir makes the entries of dir durable. It does nothing on Windows, which refuses the call, so a
// power failure there can undo a rename.
func Dir(dir string) error {
	if runtime.GOOS == "windows" {
		return nil
	}
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
