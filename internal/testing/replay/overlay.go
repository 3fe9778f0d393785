package replay

import (
	"fmt"

	"github.com/miwnode/miwnode/internal/testing/overlay"
)

// edit changes a file of the standard library, relative to GOROOT/src.
type edit struct {
	file     string
	count    int
	old, new string
}

// edits remove everything from a program with one processor and no garbage collection that
// differs between two runs.
var edits = []edit{
	// Hash keys are constant. All other random numbers come from one sequence, which
	// cryptotest.SetGlobalRandom seeds. Threads start at any time, so they must not draw from it.
	{"runtime/rand.go", 1, "globalRand.state.Init(*seed)", "clear(seed[:]); $0"},
	{"runtime/rand.go", 1, "func rand() uint64 {", seededRand + "func unusedRand() uint64 {"},
	{"runtime/rand.go", 1, "mp.cheaprand = uint32(rand())", "mp.cheaprand = uint32(seed[0])"},
	{"runtime/rand.go", 1, "mp.cheaprand64 = rand()", "mp.cheaprand64 = seed[1]"},
	{"testing/cryptotest/rand.go", 1, `"sync"`, `$0; "runtime"`},
	{"testing/cryptotest/rand.go", 1, "randSetTestingReader(r)", "$0; runtime.StartReplay(seed)"},

	// The sequence also orders the cases of a select, and timers that are due at the same time.
	{"runtime/select.go", 1, "cheaprandn(", "randn("},
	{"runtime/time.go", 1, "cheaprand()", "rand32()"},

	// A select starts its timers in the order of their channels' addresses. Use serial numbers.
	{"runtime/chan.go", 1, "lock mutex\n}", "serial uintptr; $0; var lastChanSerial uintptr"},
	{"runtime/chan.go", 1, "c.dataqsiz = uint(size)", "$0; lastChanSerial++; c.serial = lastChanSerial"},
	{"runtime/select.go", 1, "return uintptr(unsafe.Pointer(c))", "return c.serial"},

	// A goroutine keeps the processor until it blocks, even during a slow system call. That ends
	// with the first bubble, because the checks of a history have timeouts in real time.
	{"runtime/proc.go", 1, "func retake(now int64) uint32 {", "var replayDone atomic.Bool; $0 if !replayDone.Load() { return 0 };"},
	{"runtime/synctest.go", 1, "total := bubble.total", "$0; replayDone.Store(true)"},

	// A mutex changes the order of its waiters once one has waited for a millisecond.
	{"runtime/sema.go", 1, "func internal_sync_nanotime() int64 {", "$0 if gp := getg(); gp.bubble != nil { return gp.bubble.now };"},

	// Addresses vary, so all keys that contain one get the same hash. Their map must fit in one
	// table, because a full table is split by hash.
	{"internal/runtime/maps/map.go", 5, "typ.Hasher(", "replayHash(typ, "},
	{"internal/runtime/maps/runtime.go", 2, "typ.Hasher(", "replayHash(typ, "},
	{"internal/runtime/maps/runtime_fast32.go", 3, "if memHashAESImplemented &&", "if hasAddress(typ.Key) { hash = m.seed } else $0"},
	{"internal/runtime/maps/runtime_fast64.go", 3, "if memHashAESImplemented &&", "if hasAddress(typ.Key) { hash = m.seed } else $0"},
	{"internal/runtime/maps/table.go", 4, "typ.Hasher(", "replayHash(typ, "},
	{"internal/runtime/maps/table.go", 1, "const maxTableCapacity = 1024", "const maxTableCapacity = 8192" + replayHash},
	{
		"internal/runtime/maps/table.go", 1, "func (t *table) split(typ *abi.MapType, m *Map) {",
		`$0 if hasAddress(typ.Key) { fatal("replay: a map has too many keys that contain pointers") };`,
	},

	// The stack of a hung run becomes part of the replicated state, and its arguments are addresses.
	{"runtime/traceback.go", 1, "func printArgs(f funcInfo, argp unsafe.Pointer, pc uintptr) {", "$0 return;"},

	// This edit is only for speed. A heap that is never reused causes many page faults.
	{"runtime/mem_linux.go", 1, "if debug.disablethp != 0 {", "madvise(v, n, _MADV_HUGEPAGE); $0"},

	// Instance IDs contain the host name and the PID.
	{"os/sys.go", 1, "return hostname()", `return "replay", nil`},
	{"os/exec.go", 1, "return syscall.Getpid()", "return 1000"},

	// Two processes with the same seed must not try the same temporary name. The real PID is
	// added with a fixed width.
	{"os/tempfile.go", 1, `"errors"`, `$0; "syscall"`},
	{"os/tempfile.go", 1, "return strconv.FormatUint(", `return "pid" + strconv.Itoa(1e8+syscall.Getpid()) + strconv.FormatUint(`},

	// Only package delay uses these edits. They always apply, so that the standard library is compiled once.
	{"runtime/runtime2.go", 1, "valgrindStackID uintptr\n}", "mutexes int; $0" + delaySupport},
	{"sync/mutex.go", 1, `isync "internal/sync"`, `$0; "runtime"`},
	{"sync/mutex.go", 1, "m.mu.Lock()", "$0; runtime.CountMutexes(1)"},
	{"sync/mutex.go", 1, "return m.mu.TryLock()", "ok := m.mu.TryLock(); if ok { runtime.CountMutexes(1) }; return ok"},
	{"sync/mutex.go", 1, "m.mu.Unlock()", "$0; runtime.CountMutexes(-1)"},
}

const delaySupport = `

func CountMutexes(n int)  { getg().mutexes += n }
func HoldsMutex() bool    { return getg().mutexes > 0 }
func InFirstBubble() bool { return getg().bubble != nil && !replayDone.Load() }

func MakeMutexWaitsDurable() {
	isIdleInSynctest[waitReasonSyncMutexLock] = true
	isIdleInSynctest[waitReasonSyncRWMutexLock] = true
	isIdleInSynctest[waitReasonSyncRWMutexRLock] = true
}
`

// seededRand replaces runtime.rand with the generator wyrand.
const seededRand = `func rand() uint64 {
	replayState += 0xa0761d6478bd642f
	hi, lo := bits.Mul64(replayState, replayState^0xe7037ed1a0b428db)
	return hi ^ lo
}

var replayState uint64

func StartReplay(seed uint64) {
	// Wait until all other goroutines are blocked.
	pp := getg().m.p.ptr()
	for !runqempty(pp) || !sched.runq.empty() {
		Gosched()
	}
	// The tick determines when the scheduler prefers the global queue.
	replayState, pp.schedtick = seed, 0
}

`

const replayHash = `

func replayHash(typ *abi.MapType, key unsafe.Pointer, seed uintptr) uintptr {
	hash := typ.Hasher(key, seed) // panics if the key is not comparable
	if hasAddress(typ.Key) {
		return seed
	}
	return hash
}

func hasAddress(t *abi.Type) bool {
	switch t.Kind() {
	case abi.String:
		return false
	case abi.Array:
		return hasAddress(t.Elem())
	case abi.Struct:
		for _, f := range t.StructType().Fields {
			if hasAddress(f.Typ) {
				return true
			}
		}
		return false
	}
	return t.Pointers()
}
`

// editRuntime adds the edits of the standard library under src to files.
func editRuntime(files overlay.Files, src string, edits []edit) error {
	for _, e := range edits {
		if err := files.Apply(src, []overlay.Edit{{File: e.file, Count: e.count, Old: e.old, New: e.new}}); err != nil {
			return fmt.Errorf("%w; %s", err, adaptEdits)
		}
	}
	return nil
}

const adaptEdits = "adapt internal/testing/replay/overlay.go to this release of Go"
