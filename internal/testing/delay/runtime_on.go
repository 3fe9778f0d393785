//go:build miwdelays

package delay

import "runtime"

// The overlay of package replay adds these functions to the runtime.

// The holder of a mutex may wait for a delayed goroutine, so time must advance while others wait for the mutex.
func init() { runtime.MakeMutexWaitsDurable() }

func canSleep() bool { return runtime.InFirstBubble() && !runtime.HoldsMutex() }
