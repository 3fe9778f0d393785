package asynclog

import (
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"
)

// Within calls f, which uses a log destination or handler directly, and reports
// whether it returned within timeout without a panic. Otherwise f may still be running.
func Within(timeout time.Duration, f func()) bool {
	done := make(chan bool, 1)
	go func() {
		defer func() { done <- recover() == nil }()
		f()
	}()
	select {
	case ok := <-done:
		return ok
	case <-time.After(timeout):
		return false
	}
}

var catchOnce sync.Once

// CatchSIGPIPE makes writes to a closed standard output or standard error fail
// with EPIPE instead of killing the process. Child processes are not affected, as
// they would be if the signal were ignored. Do not call it in a synctest bubble.
func CatchSIGPIPE() {
	catchOnce.Do(func() { signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) })
}
