package balance

import "time"

const (
	// Moves have paid if they have reduced the excess to paidFraction.
	paidFraction = 0.7
	// The pause between trials grows by pauseFactor, up to maxPause.
	pauseFactor = 4
	maxPause    = 8 * time.Hour
	// erraticPause is the least pause after a trial with erratic loads.
	erraticPause = 2 * time.Hour
	// An excess of urgentFactor times that of the last trial need not wait for the pause.
	urgentFactor = 2.5
)

// backoff makes trials rarer if they do not pay. Its arguments are results of snapshot.excess.
type backoff struct {
	began  time.Time     // of the last trial
	excess float64       // at that time
	pause  time.Duration // from then until the next may begin
	// tolerated is an excess that a trial has failed to reduce, or that was too small for one. Another trial
	// needs clearly more, or loads that were even in between. So moves end if the demand is constant.
	tolerated float64
}

// next returns the earliest time of the next trial.
func (b *backoff) next(excess float64) time.Time {
	if excess > urgentFactor*b.excess {
		return time.Time{}
	}
	return b.began.Add(b.pause)
}

// begin notes a trial. The pause grows if the trial soon follows another, and most if that has left the excess as
// it was. It shrinks if none has been needed for long.
func (b *backoff) begin(excess float64, in Input) {
	switch since := in.Now.Sub(b.began); {
	case in.Bursty: // such loads take hours to show the effect
		b.pause = maxPause
	case since > maxPause*2:
		b.pause = trialTime
	case since > pauseFactor*b.pause:
		b.pause = max(trialTime, b.pause/pauseFactor)
	case excess > paidFraction*b.excess:
		b.pause = min(pauseFactor*b.pause, maxPause)
	default:
		b.pause = min(2*b.pause, maxPause)
	}
	b.began, b.excess = in.Now, excess
}

// judge notes the excess before and after a trial.
func (b *backoff) judge(before, after float64) {
	if after > paidFraction*before {
		b.tolerated = max(b.tolerated, before)
	}
}

// fail notes a trial that is undone. Other receivers get one more try.
func (b *backoff) fail(before float64) {
	if b.pause > trialTime {
		b.tolerated = max(b.tolerated, before)
	}
}

// postpone lengthens the pause after a trial that has found the loads erratic.
func (b *backoff) postpone(now time.Time) {
	b.began, b.pause = now, min(max(pauseFactor*b.pause, erraticPause), maxPause)
}

// observe notes the excess while no instance is overloaded. Noise must not carry loads that are just
// below the limit over it, and loads that have become much more even make a new start.
func (b *backoff) observe(excess float64) {
	if excess > b.tolerated || excess < paidFraction*b.tolerated {
		b.tolerated = excess
	}
}

func (b *backoff) tolerates(excess float64) bool { return paidFraction*excess <= b.tolerated }
