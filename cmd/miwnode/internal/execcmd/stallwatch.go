package execcmd

import (
	"context"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// killGrace is how long processes may take to exit after SIGKILL before they count as stuck.
const killGrace = 2 * time.Second

// stallWatch stops one run of a command when it no longer touches its heartbeat file.
type stallWatch struct {
	timeout  time.Duration
	file     *stall.File // nil without a timeout
	pulse    stall.Pulse
	watching sync.WaitGroup
	err      error
}

// newStallWatch creates the heartbeat file. With a timeout of 0, the watch does nothing.
func newStallWatch(timeout time.Duration) (w *stallWatch, err error) {
	w = &stallWatch{timeout: timeout}
	if timeout > 0 {
		w.file, err = stall.WatchFile(timeout, "", w.pulse.Beat)
	}
	return w, err
}

// Env returns the variables to add to the command's environment.
func (w *stallWatch) Env() []string {
	if w.file == nil {
		return nil
	}
	return []string{w.file.Env()}
}

// stoppable is the part of a guard.Process that a stallWatch uses.
type stoppable interface {
	Done() <-chan struct{}
	Stop(budget time.Duration) error
}

// Start watches p until it exits or ctx is done, which means that it is being stopped for another
// reason. If p stalls, it gets SIGTERM, and SIGKILL after budget. If it survives that, reportStuck
// is called until it succeeds.
func (w *stallWatch) Start(ctx context.Context, p stoppable, budget time.Duration, reportStuck func(ctx context.Context, detail string) error) {
	if w.file == nil {
		return
	}
	alive, exited := context.WithCancel(context.Background())
	w.watching.Go(func() {
		<-p.Done()
		exited()
	})
	w.watching.Go(func() {
		if !stall.Wait(p.Done(), w.timeout, w.pulse.Take) || ctx.Err() != nil || p.Stop(budget) != nil {
			return
		}
		w.err = stall.Cause(w.timeout)
		detail := w.err.Error() + "\nThe command has not exited after SIGKILL. It may be blocked in the kernel, or belong to another user."
		for syncutil.Sleep(alive, budget+killGrace) == nil {
			if reportStuck(alive, detail) == nil {
				return
			}
		}
	})
}

// Err waits for the command to exit. It returns an error that matches stall.Err if the command was
// stopped because it stalled.
func (w *stallWatch) Err() error {
	w.watching.Wait()
	return w.err
}

// Close removes the heartbeat file.
func (w *stallWatch) Close() {
	if w.file != nil {
		w.file.Close()
	}
}
