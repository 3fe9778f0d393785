package localcluster

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"time"
)

// SetBusy sets the number of busy goroutines in a process that runs [ServeBusy] on dir.
func SetBusy(dir string, pid, goroutines int) error {
	return writeValue(dir, fmt.Sprint("busy-", pid), goroutines)
}

// ServeBusy runs the goroutines that [SetBusy] requests, and never returns. They stop after a
// minute, in case the caller of SetBusy was killed.
func ServeBusy(dir string) {
	current, stop := 0, func() {}
	for range time.Tick(100 * time.Millisecond) {
		text, _ := os.ReadFile(filepath.Join(dir, fmt.Sprint("busy-", os.Getpid()))) // none means 0
		if n, _ := strconv.Atoi(string(text)); n != current {
			stop()
			current, stop = n, startBusy(n)
		}
	}
}

func startBusy(goroutines int) (stop func()) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	procs := runtime.GOMAXPROCS(0)
	if goroutines > 0 {
		runtime.GOMAXPROCS(min(procs, 2)) // as in a process that starts under a limit of up to two cores
	}
	for range goroutines {
		go func() {
			for ctx.Err() == nil {
				sha256.Sum256(make([]byte, 4096))
			}
		}()
	}
	return func() { cancel(); runtime.GOMAXPROCS(procs) }
}
