package usercode

import (
	"bytes"
	"cmp"
	"path"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
)

// Goroutine is the ID of a goroutine, as printed in stack dumps.
type Goroutine string

// Current returns the calling goroutine.
func Current() Goroutine {
	var buf [64]byte
	return goroutineOf(buf[:runtime.Stack(buf[:], false)])
}

func goroutineOf(stack []byte) Goroutine {
	id, _, _ := bytes.Cut(bytes.TrimPrefix(stack, []byte("goroutine ")), []byte(" "))
	return Goroutine(id)
}

// dumps lets concurrent calls of Stack share a dump. A dump stops the world, and thousands of
// runs can hang on the same lock.
var dumps struct {
	callers atomic.Int64
	started atomic.Uint64

	mu     sync.Mutex
	stacks map[Goroutine][]byte // of the latest dump, while there are callers
}

// Stack returns the current stack of g. It stops the world for a time that is proportional to
// the number of goroutines.
func (g Goroutine) Stack() string { return Stacks(g) }

// Stacks is like [Goroutine.Stack], for several goroutines. Empty lines separate their stacks.
func Stacks(goroutines ...Goroutine) string {
	dumps.callers.Add(1)
	before := dumps.started.Load()
	dumps.mu.Lock()
	defer dumps.mu.Unlock()
	if dumps.started.Load() == before || dumps.stacks == nil {
		runtime.Gosched() // let other callers arrive
		dumps.started.Add(1)
		dumps.stacks = make(map[Goroutine][]byte)
		for stack := range bytes.SplitSeq(dumpAll(), []byte("\n\n")) {
			dumps.stacks[goroutineOf(stack)] = stack
		}
	}
	var found []string
	for _, g := range goroutines {
		if stack, ok := dumps.stacks[g]; ok {
			found = append(found, string(bytes.TrimSpace(stack)))
		}
	}
	if dumps.callers.Add(-1) == 0 {
		dumps.stacks = nil
	}
	return cmp.Or(strings.Join(found, "\n\n"), "(stack unknown)")
}

// maxDump limits a dump of all stacks. It holds a few hundred thousand goroutines.
const maxDump = 256 << 20

func dumpAll() []byte {
	for size := (64 + min(runtime.NumGoroutine(), maxDump>>10)) << 10; ; size *= 4 {
		buf := make([]byte, min(size, maxDump))
		if n := runtime.Stack(buf, true); n < len(buf) || n == maxDump {
			return buf[:n]
		}
	}
}

// Summary shortens a stack to one line, innermost call first, for fields of a few hundred bytes:
//
//	sync.(*Mutex).Lock (mutex.go:46) < main.send (main.go:31)
//
// It leaves out the runtime's internals, the callers of [Run], and the calls by which this module
// reached the application's code. Text that is not a stack is returned unchanged.
func Summary(stack string) string {
	var calls []string
	function := ""
	end := 0 // of the application's outermost call in calls
	for line := range strings.Lines(stack) {
		position, ok := strings.CutPrefix(line, "\t")
		if !ok {
			function = line[:max(0, strings.LastIndexByte(line, '('))]
			if strings.HasPrefix(line, "created by ") {
				break
			}
			continue
		}
		name := path.Base(function)
		if name == "usercode.Run" {
			break
		}
		if name == "panic" {
			calls, end = nil, 0 // the calls so far handle the panic
		} else if !strings.HasPrefix(function, "internal/") && !strings.HasPrefix(name, "usercode.") {
			position, _, _ = strings.Cut(strings.TrimSpace(position), " +0x")
			calls = append(calls, name+" ("+path.Base(position)+")")
			if !isOwn(function, position) {
				end = len(calls)
			}
		}
	}
	if len(calls) == 0 {
		return stack
	}
	return strings.Join(calls[:cmp.Or(end, len(calls))], " < ")
}

// isOwn reports whether a call is in this module, and not in one of its tests.
func isOwn(function, position string) bool {
	const module = "github.com/miwnode/miwnode"
	return (strings.HasPrefix(function, module+".") || strings.HasPrefix(function, module+"/")) && !strings.Contains(position, "_test.go:")
}
