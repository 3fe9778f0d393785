// Package stall detects work that has stopped reporting progress. Functions report it through a
// Pulse, and commands by touching a File.
package stall

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"
)

// Err is the reason for stopping a run that reported no progress within its stall timeout.
var Err = errors.New("stalled")

// Cause returns the error of a run that stalled. It matches Err. Its text is frozen, because
// fsm.StallOf reads it.
func Cause(timeout time.Duration) error { return fmt.Errorf("%w: no heartbeat for %v", Err, timeout) }

// MinTimeout is the shortest stall timeout. Ordinary scheduling delays would exceed a shorter one.
const MinTimeout = 100 * time.Millisecond

// Check returns an error unless timeout is a valid stall timeout. Zero means none.
func Check(timeout time.Duration) error {
	if timeout != 0 && timeout < MinTimeout {
		return fmt.Errorf("it must be at least %v, or 0 for no limit", MinTimeout)
	}
	return nil
}

// Pulse carries heartbeats from any number of goroutines to one observer. The zero value is ready
// for use.
type Pulse struct {
	beaten   atomic.Bool
	sleepers atomic.Int32
	server   atomic.Pointer[Server] // see Serve; usually nil
}

// Beat reports progress. It reads no clock, and writes memory only once between calls of Take.
func (p *Pulse) Beat() {
	if !p.beaten.Load() {
		p.firstBeat()
	}
}

func (p *Pulse) firstBeat() {
	if s := p.server.Load(); s != nil {
		s.noteBeat()
	}
	p.beaten.Store(true)
}

// Take reports whether Beat was called, Sleep has waited or a Server has made progress since the
// previous Take.
func (p *Pulse) Take() bool {
	asleep := p.sleepers.Load() > 0 // first, because Sleep beats before it wakes
	s := p.server.Load()
	served := s != nil && s.take()
	return p.beaten.Swap(false) || asleep || served
}

// recheckInterval is how often Sleep checks a lease that is invalid but has not ended.
const recheckInterval = 10 * time.Millisecond

// Sleep waits for d and then until valid returns true, and counts the wait as progress. It returns
// false as soon as one of the stop channels is closed. Any of them may be nil.
//
// After a pause of the process, the timer can fire before the loss of a lease has closed a channel.
// valid keeps the work from continuing in that case.
func (p *Pulse) Sleep(d time.Duration, valid func() bool, stop [4]<-chan struct{}) bool {
	stopped := func() bool {
		for _, ch := range stop {
			select {
			case <-ch:
				return true
			default:
			}
		}
		return false
	}
	if stopped() {
		return false
	}
	p.sleepers.Add(1)
	defer p.sleepers.Add(-1)
	defer p.Beat()
	for ; ; d = recheckInterval {
		select {
		case <-time.After(d):
		case <-stop[0]:
		case <-stop[1]:
		case <-stop[2]:
		case <-stop[3]:
		}
		if stopped() {
			return false
		}
		if valid() {
			return true
		}
	}
}

// Meter adds up the time for which a run has been observed without progress.
type Meter struct{ timeout, silence time.Duration }

// NewMeter returns a meter for a positive timeout.
func NewMeter(timeout time.Duration) *Meter { return &Meter{timeout: timeout} }

// Interval returns the time between observations. A stall is noticed up to that late.
func (m *Meter) Interval() time.Duration { return interval(m.timeout) }

func interval(timeout time.Duration) time.Duration {
	return min(max(timeout/20, time.Millisecond), time.Second)
}

// Observe records an observation, elapsed after the previous one, and reports whether the run has
// stalled. An observation that is very late counts as two intervals: the whole process was
// paused, so the run had no chance to make progress.
func (m *Meter) Observe(elapsed time.Duration, progressed bool) (stalled bool) {
	if progressed {
		m.silence = 0
		return false
	}
	m.silence += min(elapsed, 2*m.Interval())
	return m.silence >= m.timeout
}

// Wait calls progressed at intervals until it has returned false for the timeout, and then returns
// true. It returns false when done is closed.
func Wait(done <-chan struct{}, timeout time.Duration, progressed func() bool) (stalled bool) {
	m, last := NewMeter(timeout), time.Now()
	ticker := time.NewTicker(m.Interval())
	defer ticker.Stop()
	for {
		select {
		case <-done:
			return false
		case <-ticker.C:
		}
		now := time.Now()
		if m.Observe(now.Sub(last), progressed()) {
			return true
		}
		last = now
	}
}
