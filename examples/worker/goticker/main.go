//go:build wasip1

// Command goticker is a WASI worker in Go that finishes when it is asked to:
//
//	GOOS=wasip1 GOARCH=wasm go build -o goticker.wasm ./examples/worker/goticker
//	miwnode worker create goticker --source goticker.wasm --start
package main

import (
	"context"
	"fmt"
	"time"
)

//go:wasmimport miwnode draining
func draining() int32

// drainContext returns a context that is done when the worker should finish.
func drainContext() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		defer cancel()
		for draining() == 0 {
			time.Sleep(100 * time.Millisecond) // unlike a read of stdin, this lets other goroutines run
		}
	}()
	return ctx
}

func main() {
	ctx, tick := drainContext(), time.Tick(time.Second)
	for n := 1; ; n++ {
		fmt.Println("tick", n)
		select {
		case <-tick:
		case <-ctx.Done():
			fmt.Println("finishing")
			return
		}
	}
}
