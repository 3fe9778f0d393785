package artifact_test

import (
	"testing"

	"go.uber.org/goleak"

	"github.com/miwnode/miwnode/internal/testing/testenv"
)

func TestMain(m *testing.M) {
	testenv.Setup()
	goleak.VerifyTestMain(m)
}
