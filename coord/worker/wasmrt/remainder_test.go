package wasmrt

import (
	"encoding/binary"
	"log/slog"
	"math"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/coord/worker"
)

// The results stay on the stack until all are computed, so that arm64 runs out of registers.
func TestRemainder_Results(t *testing.T) {
	i64 := func(n int64) string {
		return "\x44" + string(binary.LittleEndian.AppendUint64(nil, uint64(n))) + "\xbd"
	}
	const wrap, extend = "\xa7", "\xad"
	var code, checks string
	add := func(compute string, want int64) {
		code, checks = code+compute, i64(want)+"\x51"+expect(1)+checks
	}
	for _, a := range []int64{0, 1000, -1000, math.MinInt32, math.MaxInt64, math.MinInt64} {
		for _, b := range []int64{1, -1, 7, -7, 1<<40 + 60, math.MinInt32} {
			add(i64(a)+wrap+i64(b)+wrap+"\x6f"+extend, int64(uint32(int32(a)%int32(b))))
			add(i64(a)+wrap+i64(b)+wrap+"\x70"+extend, int64(uint32(a)%uint32(b)))
			add(i64(a)+i64(b)+"\x81", a%b)
			add(i64(a)+i64(b)+"\x82", int64(uint64(a)%uint64(b)))
		}
	}
	runEntry(t, code+checks+"\x20\x00"+expect(0))

	_, expanded, err := expandRemainders(0, []byte{0}, []byte(code))
	if err != nil {
		t.Fatal(err)
	}
	for s := (scan{rest: expanded}); len(s.rest) > 0; {
		if in := s.instruction(); in.within(0x6f, 0x70) || in.within(0x81, 0x82) {
			t.Fatalf("instruction %#x is left", in.op)
		}
	}
}

func TestRemainder_ByZeroTraps(t *testing.T) {
	unit, err := load(t, testModule{funcs: []testFunc{
		{code: i32(9) + i32(5) + call(entry+1) + expect(13) + i32(9) + i32(0) + call(entry+1) + drop},
		{typ: typeTwo, code: "\x20\x00\x20\x01\x6f\x20\x00\x6a"}, // a%b + a
	}})
	if err == nil {
		err = unit.Run(t.Context(), worker.Run{Name: "it", Log: slog.New(slog.DiscardHandler)})
	}
	if err == nil || !strings.Contains(err.Error(), "integer divide by zero") {
		t.Errorf("error %v, want a division by zero", err)
	}
}

func TestRemainder_AddedLocalsAreHidden(t *testing.T) {
	requireRefused(t, testModule{funcs: []testFunc{{code: "\x20\x00" + i32(5) + "\x70" + drop}}}, worker.TypeInvalidModule, "local 0")
}
