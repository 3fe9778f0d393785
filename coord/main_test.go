package coord_test

import (
	"flag"
	"testing"

	"github.com/miwnode/miwnode/internal/testing/leakcheck"
)

func TestMain(m *testing.M) {
	flag.Parse()
	if testing.Short() {
		scale = 10 // "make unit" runs the tests at full size
	}
	leakcheck.Main(m)
}
