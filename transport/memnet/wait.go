package memnet

import (
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// waiter blocks operations until they are notified or a time is reached. It has no goroutine,
// and its timer runs only while something is due. Guarded by Net.mu.
type waiter struct {
	waiting int
	wake    chan struct{} // size 1
	timer   *time.Timer
	at      instant // when the timer fires; never if it is stopped
}

// wait releases n.mu and blocks until notify is called or the time until is reached. The
// caller must then recheck its condition.
func (w *waiter) wait(n *Net, now, until instant) {
	if w.wake == nil {
		w.wake = make(chan struct{}, 1)
		w.timer = time.NewTimer(time.Hour)
		w.timer.Stop()
		w.at = never
	}
	if w.waiting == 0 {
		select { // discard a stale notification
		case <-w.wake:
		default:
		}
		w.at = never
	}
	w.waiting++
	w.arm(n, now, until)
	n.mu.Unlock()
	select {
	case <-w.wake:
	case <-w.timer.C:
	}
	n.mu.Lock()
	w.waiting--
	w.timer.Stop()
	w.at = never
	if w.waiting > 0 { // they share one channel and one timer
		w.notify()
	}
}

// notify wakes a waiting operation.
func (w *waiter) notify() {
	if w.waiting == 0 {
		return
	}
	syncutil.Notify(w.wake)
}

// arm wakes a waiting operation at the given time, unless it would wake earlier.
func (w *waiter) arm(n *Net, now, at instant) {
	if w.waiting == 0 || at >= w.at {
		return
	}
	if at <= now {
		w.notify()
		return
	}
	w.at = at
	w.timer.Reset(time.Duration(at - now))
}
