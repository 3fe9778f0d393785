package wasmrt

import (
	"errors"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/imports/wasi_snapshot_preview1"

	"github.com/miwnode/miwnode/coord/worker"
)

// expect traps unless the value on the stack is n.
func expect(n int) string { return i32(n) + "\x47\x04\x40\x00\x0b" }

// times runs code n times. It uses local 0.
func times(n int, code string) string {
	return "\x03\x40" + code + "\x20\x00" + i32(1) + "\x6a\x22\x00" + i32(n) + "\x48\x0d\x00\x0b"
}

func runEntry(t *testing.T, code string) {
	t.Helper()
	unit, err := load(t, testModule{globals: 1, funcs: []testFunc{{locals: 1, code: code}, fib(call(entry + 1))}})
	if err == nil {
		err = unit.Run(t.Context(), worker.Run{Name: "it", Log: slog.New(slog.DiscardHandler)})
	}
	if err != nil {
		t.Error(err)
	}
}

func requireRefused(t *testing.T, m testModule, errorType, says string) {
	t.Helper()
	_, err := load(t, m)
	if e, ok := errors.AsType[*worker.Error](err); !ok || e.Type != errorType || !strings.Contains(err.Error(), says) {
		t.Errorf("error %v, want one of type %s that says %q", err, errorType, says)
	}
}

// Checkpoints change no result. Immediates of 0x0f would read as return if they were not skipped.
func TestRewrite_SameResults(t *testing.T) {
	vector := "\xfd\x0c" + strings.Repeat("\x0f", 16)
	byteAt := func(address int) string { return i32(address-15) + "\x2d\x00\x0f" }
	for name, code := range map[string]string{
		"Global":   "\x23\x00" + expect(7),
		"Fill":     i32(20) + i32(9) + i32(4<<20) + "\xfc\x0b\x00" + byteAt(4<<20+19) + expect(9) + byteAt(4<<20+20) + expect(0),
		"RefFunc":  i32(99) + "\xd2" + uleb(entry+1) + "\x26\x00" + i32(10) + callIndirect(99, typeUnary) + expect(55),
		"Vector":   vector + vector + "\xfd\xae\x01\xfd\x16\x0f" + expect(30),
		"Lane":     i32(0) + vector + "\xfd\x58\x00\x0f\x0f" + byteAt(15) + expect(15),
		"Floats":   "\x43\x0f\x0f\x0f\x0f\xbc" + expect(0x0f0f0f0f) + "\x44" + strings.Repeat("\x0f", 8) + "\xbd\xa7" + expect(0x0f0f0f0f),
		"Select":   i32(15) + i32(2) + i32(1) + "\x1c\x01\x7f" + expect(15),
		"Branches": i32(5) + "\x02" + uleb(typeUnary) + "\x0c\x00\x0b" + expect(5) + i32(1) + "\x0d\x00\x00",
	} {
		t.Run(name, func(t *testing.T) { runEntry(t, i32(7)+"\x24\x00"+i32(25)+call(entry+1)+expect(75025)+code) })
	}
}

// ref.func in a loop does not use up the memory of the host.
func TestRewrite_RefFunc(t *testing.T) {
	const n = 1_000_000
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	runEntry(t, times(n, "\xd2"+uleb(entry)+drop))
	runtime.ReadMemStats(&after)
	if got := after.Mallocs - before.Mallocs; got >= n {
		t.Errorf("%d allocations for %d references", got, n)
	}
}

// Code that could get around the checkpoints is refused.
func TestRewrite_Refused(t *testing.T) {
	for name, c := range map[string]struct{ code, says string }{
		"SetBudget":        {i32(1) + "\x24\x00", "global 0"},
		"TailCall":         {"\x12" + uleb(entry), "without tail calls"},
		"IndirectTailCall": {i32(entry) + "\x13\x00\x00", "without tail calls"},
		"AtomicWait":       {"\xfe\x01\x02\x00", "instruction 0xfe"},
		"TypedReference":   {"\x02\x63\x00\x00\x0b", "type 0x63"},
		"LongBlockType":    {"\x02\xe3\x7f\x00\x00\x0b", "type 0xe3"},
		"MissingLabels":    {"\x0e" + most, "unexpected end"},
	} {
		t.Run(name, func(t *testing.T) {
			requireRefused(t, testModule{funcs: []testFunc{{code: c.code}}}, worker.TypeInvalidModule, c.says)
		})
	}
}

// Valid modules that would take gigabytes or many minutes to compile are refused. The same
// patterns load at a hundredth of the size.
func TestLoad_CompileCost(t *testing.T) {
	const loadLocal, emptyIf = "\x20\x00\x28\x02\x00", "\x20\x00\x04\x40\x0b"
	repeat := strings.Repeat
	module := func(locals int, code string) testModule {
		return testModule{funcs: []testFunc{{}, {typ: typeWide, code: "\x00"}, {typeUnary, locals, code + "\x00"}}}
	}
	eachLocal := func(n int, before, after string) string {
		var b strings.Builder
		for i := range n {
			b.WriteString(before + uleb(i+1) + after)
		}
		return b.String()
	}
	useLocals := func(n int) string { return eachLocal(n, "\x20\x00\x20", "\x36\x02\x00") }
	for name, c := range map[string]struct {
		n    int
		make func(n int) testModule
	}{
		"Loads":     {500_000, func(n int) testModule { return module(0, "\x20\x00"+repeat("\x28\x02\x00", n)) }},
		"Blocks":    {200_000, func(n int) testModule { return module(0, repeat("\x02\x40", n)+repeat("\x0b", n)) }},
		"Addresses": {20_000, func(n int) testModule { return module(0, "\x02\x40"+repeat(loadLocal+"\x22\x00\x0d\x00", n)+"\x0b") }},
		"Locals":    {5000, func(n int) testModule { return module(n, repeat(emptyIf, n)+useLocals(n)) }},
		"Stack":     {10_000, func(n int) testModule { return module(0, repeat("\x20\x00\x67", n)+repeat(emptyIf, n)) }},
		"Results":   {10_000, func(n int) testModule { return module(0, repeat(call(entry+1), n)) }},
		"Merges": {3000, func(n int) testModule {
			return module(n, "\x02\x40"+eachLocal(n, loadLocal+"\x22", "\x0d\x00")+"\x0b"+useLocals(n))
		}},
		"Loops": {800, func(n int) testModule {
			return module(n, repeat("\x03\x40", n)+useLocals(n)+repeat("\x20\x00\x0d\x00\x0b", n))
		}},
		"Globals": {5000, func(n int) testModule {
			m := module(0, repeat(call(entry), n))
			m.globals = n
			return m
		}},
		"Functions": {20_000, func(n int) testModule {
			return testModule{funcs: append(module(0, "").funcs, slices.Repeat([]testFunc{{typ: typeWide, code: call(entry + 1)}}, n)...)}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			requireRefused(t, c.make(c.n), worker.TypeTooLarge, "to compile")
			if _, err := load(t, c.make(c.n/100)); err != nil {
				t.Error(err)
			}
		})
	}
}

// BenchmarkCheckpoints reports the run time with checkpoints as a ratio to that without, from
// the fastest of alternating runs.
func BenchmarkCheckpoints(b *testing.B) {
	for name, code := range map[string]string{
		"Recursion":   i32(27) + call(entry+1) + drop,
		"Loop":        times(50_000, store(0, 1)),
		"CallsInLoop": times(50_000, i32(1)+call(entry+1)+drop),
		"SmallCopies": times(50_000, i32(64)+i32(0)+i32(32)+"\xfc\x0a\x00\x00"),
		"HostCalls":   times(10_000, write(0)),
	} {
		b.Run(name, func(b *testing.B) {
			ctx := b.Context()
			check := func(err error) {
				if err != nil {
					b.Fatal(err)
				}
			}
			r, err := New(Config{})
			check(err)
			defer r.Close()
			plain := wazero.NewRuntimeWithConfig(ctx, wazero.NewRuntimeConfig().WithCloseOnContextDone(true))
			defer plain.Close(ctx)
			wasi_snapshot_preview1.MustInstantiate(ctx, plain)
			original := testModule{funcs: []testFunc{{locals: 1, code: code}, fib(call(entry + 1))}}.assemble()
			s, err := shapeOf(original)
			check(err)
			rewritten, err := s.rewrite(original, r.cfg)
			check(err)
			timer := func(engine wazero.Runtime, module []byte) func() time.Duration {
				instance, err := engine.Instantiate(ctx, module)
				check(err)
				return func() time.Duration {
					began := time.Now()
					_, err := instance.ExportedFunction(startName).Call(ctx)
					check(err)
					return time.Since(began)
				}
			}
			runWithout, runWith := timer(plain, original), timer(r.engine, rewritten)
			without, with := time.Hour, time.Hour
			for b.Loop() {
				without, with = min(without, runWithout()), min(with, runWith())
			}
			b.ReportMetric(float64(with)/float64(without), "ratio")
		})
	}
}
