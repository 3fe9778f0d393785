package harness_test

import (
	"os"
	"testing"

	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// The test binary also serves as a process that dials the loopback network.
func TestMain(m *testing.M) {
	if len(os.Args) > 2 && os.Args[1] == "dial" {
		os.Exit(dial(os.Args[2]))
	}
	testenv.Setup()
	os.Exit(m.Run())
}
