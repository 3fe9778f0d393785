package node_test

import (
	"os"
	"testing"
)

// skipIfShort keeps a long scenario of membership or recovery out of the short tests. With
// MIW_TEST_SCENARIOS=1, -short only reduces the scenario to a sample of its cases.
func skipIfShort(t *testing.T) {
	t.Helper()
	if testing.Short() && os.Getenv("MIW_TEST_SCENARIOS") != "1" {
		t.Skip("a long scenario; runs without -short, or with MIW_TEST_SCENARIOS=1")
	}
}
