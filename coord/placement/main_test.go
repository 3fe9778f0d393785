package placement_test

import (
	"flag"
	"testing"
)

func TestMain(m *testing.M) {
	flag.Parse()
	if testing.Short() {
		scale = 10 // "make unit" runs the tests at full size
	}
	m.Run()
}
