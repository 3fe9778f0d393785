// Package apptest tests the root package through its exported API. Most tests simulate a cluster. Those named
// TestProcess* run Apps as separate processes, through deploys, kills, pauses and stalls.
package apptest

import (
	"testing"

	"github.com/miwnode/miwnode/internal/testing/testenv"
)

func TestMain(m *testing.M) {
	testenv.Setup()
	m.Run()
}
