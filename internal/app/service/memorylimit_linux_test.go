package service

import (
	"math"
	"testing"
	"testing/fstest"
)

func TestSoftLimit(t *testing.T) {
	for _, c := range []struct {
		file, text string
		data       uint64
		want       int64
	}{
		{"other", "", math.MaxUint64, math.MaxInt64},
		{"memory.max", "max\n", math.MaxUint64, math.MaxInt64},
		{"memory.max", "1000\n", math.MaxUint64, 900},
		{"memory.max", "1000\n", 1000, 600},
		{"memory/memory.limit_in_bytes", "9223372036854771712\n", math.MaxUint64, math.MaxInt64},
		{"memory/memory.limit_in_bytes", "1000\n", 2000, 900},
	} {
		if got := softLimit(c.data, containerLimit(fstest.MapFS{c.file: {Data: []byte(c.text)}})); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}
