package worker

import (
	"testing"

	"github.com/miwnode/miwnode/internal/testing/leakcheck"
)

func TestMain(m *testing.M) { leakcheck.Main(m) }
