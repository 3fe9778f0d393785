package work

import (
	"cmp"
	"errors"
	"time"
)

var (
	// ErrInterrupted marks work that ended for lack of a renewal, although its context may still be
	// live. For example, a renewal can reach the node in time and the guard too late.
	ErrInterrupted = errors.New("lease was not renewed in time")
	// ErrSignalled is the cause of work that a service manager may have ended.
	ErrSignalled = errors.New("all processes of the node got a termination signal")
)

// Outcome says whether a call counts, and as what.
type Outcome uint8

// The outcomes.
const (
	Succeeded   Outcome = iota // the function returned nil
	Failed                     // it returned an error, panicked or timed out
	Stalled                    // it sent no heartbeat in time, whatever it returned afterwards
	Interrupted                // it was stopped, so what it returned says nothing about the work
)

// Stop is what asked the work to stop.
type Stop uint8

// The reasons for a stop.
const (
	NotStopped Stop = iota
	ByDrain         // it was asked to finish, by a drain, a shutdown, a move, a pause or a reload
	ByTimeout       // Call.Timeout has passed
	ByCancel        // its context was canceled
	ByLapse         // the lease was not valid, although it may not have ended
	BySignal        // see Call.Final
)

// Result is the end of a call.
type Result struct {
	Outcome Outcome
	// Stop is never NotStopped for work that was Interrupted or has Stalled. Work that was only asked to
	// finish can still succeed or fail.
	Stop Stop
	// Cause describes the stop. It is nil if there was none.
	Cause error
	// SawDrain reports that the work was asked to finish and may know that. Its success may then be
	// no more than an early return.
	SawDrain bool

	// Err is what the function returned, a *usercode.PanicError or usercode.ErrGoexit.
	Err error
	// Clean reports that Err is nil or only the effect of a stop, so it is not worth a warning.
	Clean bool
	Took  time.Duration
}

// Failure returns the reason why the call has Failed or Stalled, and nil for other outcomes.
func (r Result) Failure() error {
	switch {
	case r.Outcome == Stalled, r.Stop == ByTimeout:
		return r.Cause
	case r.Outcome == Failed:
		return r.Err
	}
	return nil
}

// End is what is known about a call when its function has returned. An error is nil unless the event
// that it describes has happened.
type End struct {
	Err   error // as in Result
	Clean bool  // as in Result
	Took  time.Duration

	Stall     error
	Timeout   error
	Cancel    error // the cause of the call's context, unless that is Timeout
	Invalid   bool  // the lease is not valid
	Signalled bool

	Drain    error // the request to finish
	Watched  bool  // the work has a means to see such a request
	Woken    bool  // Lease.Sleep has reported it
	CutShort bool  // it has canceled a context of Lease.UntilDrain
}

// Result decides whether the call counts. It is the only place that does.
func (e End) Result() Result {
	r := Result{Err: e.Err, Clean: e.Clean, Took: e.Took, SawDrain: e.Drain != nil && e.Watched}
	stopped := func(o Outcome, s Stop, cause error) Result {
		r.Outcome, r.Stop, r.Cause = o, s, cause
		return r
	}
	// The guard and the function can each notice a late renewal before the context is canceled.
	lapsed := e.Invalid || errors.Is(e.Err, ErrInterrupted)
	// Many libraries do not wrap the error of a context, so the error of work that was cut short is
	// no evidence of a failure. After Sleep, it is.
	returnedEarly := e.CutShort || e.Woken && cmp.Or(e.Err, e.Timeout) == nil
	switch {
	case e.Stall != nil:
		return stopped(Stalled, ByCancel, e.Stall)
	case e.Signalled && e.Timeout == nil:
		r.Clean = true // an error is probably due to the signal
		return stopped(Interrupted, BySignal, ErrSignalled)
	case e.Cancel != nil:
		return stopped(Interrupted, ByCancel, e.Cancel)
	case lapsed:
		return stopped(Interrupted, ByLapse, ErrInterrupted)
	case returnedEarly:
		return stopped(Interrupted, ByDrain, e.Drain)
	case e.Timeout != nil:
		return stopped(Failed, ByTimeout, e.Timeout)
	}
	if e.Err != nil {
		r.Outcome = Failed
	}
	if e.Drain != nil {
		r.Stop, r.Cause = ByDrain, e.Drain
	}
	return r
}
