//go:build !race

package coord_test

import "testing"

// scale divides the size of long tests.
func scale() int {
	if testing.Short() {
		return 10
	}
	return 1
}
