package server

import (
	"testing"

	"github.com/miwnode/miwnode/guard"
	"github.com/miwnode/miwnode/internal/testing/leakcheck"
)

func TestMain(m *testing.M) {
	guard.Main() // --check-config rejects --group without a guard
	leakcheck.Main(m)
}
