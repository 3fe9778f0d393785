package transport

import (
	"fmt"
	"time"
)

// maxSilentChecks is the number of consecutive checks without data after which a peer with an
// outstanding response is considered dead. Each earlier check sends a ping.
const maxSilentChecks = 3

// liveness tracks whether the peer of a client connection is responding. Its timer is short
// while calls are in flight and long otherwise. Guarded by the connection's lock.
type liveness struct {
	tick     time.Duration
	timer    *time.Timer
	ticking  bool // the short timer is running
	sent     bool // a frame was sent since the last one was read
	read     bool // a frame was read since the last check
	used     bool // a call began since the last check
	silent   int  // consecutive checks without a frame
	idleFrom time.Time
}

// requestSent records an outgoing request.
func (w *liveness) requestSent() {
	w.sent, w.used = true, true
	if !w.ticking {
		w.ticking = true
		w.read, w.silent = false, 0
		w.timer.Reset(w.tick)
	}
}

// frameReceived records an incoming frame.
func (w *liveness) frameReceived() { w.sent, w.read = false, true }

// checkLiveness runs on the timer. It pings a silent peer, and closes the connection if the
// peer stays silent or the connection is idle.
func (c *clientConn) checkLiveness() {
	c.out.mu.Lock()
	if c.out.err != nil {
		c.out.mu.Unlock()
		return
	}
	w := &c.liveness
	var cause error
	switch active := c.slots.active > 0; {
	case (active || w.sent) && !w.read:
		if w.silent++; w.silent >= maxSilentChecks+int(c.t.cfg.ExtraTimeout()/w.tick) {
			cause = fmt.Errorf("%w: nothing received for %v", ErrPeerSilent, (time.Duration(w.silent) * w.tick).Round(time.Millisecond))
			break
		}
		c.out.buf = appendSignal(c.out.buf, 0, framePing)
		w.sent = true
		w.timer.Reset(w.tick)
	case active || w.used:
		w.silent = 0
		w.timer.Reset(w.tick)
	default:
		w.silent, w.ticking = 0, false
		if c.retired || time.Since(w.idleFrom) >= clientIdle {
			cause = errIdle
			break
		}
		w.timer.Reset(clientIdle)
	}
	w.read, w.used = false, false
	c.out.mu.Unlock()
	if cause != nil {
		c.close(cause)
		return
	}
	c.out.wakeWriter()
}
