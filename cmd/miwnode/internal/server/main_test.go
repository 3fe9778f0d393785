package server

import (
	"testing"

	"github.com/miwnode/miwnode/internal/guard"
	"github.com/miwnode/miwnode/internal/testing/leakcheck"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

func TestMain(m *testing.M) {
	guard.Main() // --check-config rejects --group without a guard
	testenv.Setup()
	leakcheck.Main(m)
}
