package localcluster

import (
	"testing"

	"github.com/miwnode/miwnode/internal/testing/testenv"
)

func TestMain(m *testing.M) {
	testenv.Setup()
	m.Run()
}
