//go:build linux

package main

import (
	"fmt"
	"os"
	"os/signal"
	"runtime/pprof"
	"syscall"
)

// This file is also compiled into the miwnode binary, through an overlay, so it must use only
// the standard library and nothing from the other files.

// profileVariable holds the path of a server's CPU profile.
const profileVariable = "BENCH_PROFILE"

// init makes a server record a CPU profile from SIGUSR1 until SIGUSR2.
func init() {
	path := os.Getenv(profileVariable)
	if path == "" {
		return
	}
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGUSR1, syscall.SIGUSR2)
	go func() {
		stop := func() {}
		for sig := range signals {
			stop()
			if sig == syscall.SIGUSR1 {
				stop = startProfile(path + ".tmp")
			} else {
				stop = func() {}
				_ = os.Rename(path+".tmp", path) // the parent waits for it
			}
		}
	}()
}

// startProfile starts a CPU profile of this process. It exits if that fails.
func startProfile(path string) (stop func()) {
	f, err := os.Create(path)
	if err == nil {
		err = pprof.StartCPUProfile(f)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench: CPU profile:", err)
		os.Exit(1)
	}
	return func() {
		pprof.StopCPUProfile()
		_ = f.Close()
	}
}
