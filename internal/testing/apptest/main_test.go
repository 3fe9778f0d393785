// Package apptest tests Apps that run as separate processes, through deploys, kills, pauses and stalls.
package apptest

import (
	"testing"

	"github.com/miwnode/miwnode/internal/testing/testenv"
)

func TestMain(m *testing.M) {
	testenv.Setup()
	m.Run()
}
