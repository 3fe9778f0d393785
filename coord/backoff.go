package coord

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"time"
)

// Backoff computes the delay after consecutive failures. It is pure: the caller supplies the
// randomness. Zero fields use their defaults.
type Backoff struct {
	// Initial is the delay after the first failure. Defaults to 1 s.
	Initial time.Duration
	// Max caps the delay. Defaults to 1 min.
	Max time.Duration
	// Factor multiplies the delay after each further failure. Defaults to 2; 1 keeps the delay
	// constant.
	Factor float64
	// Jitter is the largest fraction by which the delay is randomly shortened, so that runs
	// that failed together do not retry together. Defaults to 0.2; a negative value disables
	// it.
	Jitter float64
}

// Defaults of Backoff.
const (
	defaultBackoffInitial = time.Second
	defaultBackoffMax     = time.Minute
	defaultBackoffFactor  = 2.0
	defaultBackoffJitter  = 0.2
)

func (b Backoff) withDefaults() Backoff {
	b.Initial = cmp.Or(b.Initial, defaultBackoffInitial)
	b.Max = cmp.Or(b.Max, max(defaultBackoffMax, b.Initial))
	b.Factor = cmp.Or(b.Factor, defaultBackoffFactor)
	b.Jitter = cmp.Or(b.Jitter, defaultBackoffJitter)
	return b
}

// Validate returns all errors in b, joined.
func (b Backoff) Validate() error {
	b = b.withDefaults()
	var errs []error
	if b.Initial < 0 {
		errs = append(errs, fmt.Errorf("Backoff.Initial is %v: it must be positive; try %v", b.Initial, defaultBackoffInitial))
	}
	if b.Max < b.Initial {
		errs = append(errs, fmt.Errorf("Backoff.Max is %v: it must not be less than Initial; try %v", b.Max, b.Initial))
	}
	if !(b.Factor >= 1) || math.IsInf(b.Factor, 0) {
		errs = append(errs, fmt.Errorf("Backoff.Factor is %v: it must be at least 1; try %v", b.Factor, defaultBackoffFactor))
	}
	if !(b.Jitter <= 1) {
		errs = append(errs, fmt.Errorf("Backoff.Jitter is %v: it must be at most 1; try %v", b.Jitter, defaultBackoffJitter))
	}
	return errors.Join(errs...)
}

// Delay returns the delay after the given number of consecutive failures, or 0 if there were
// none. random must be in [0, 1).
func (b Backoff) Delay(failures int, random float64) time.Duration {
	if failures <= 0 {
		return 0
	}
	b = b.withDefaults()
	d := float64(b.Max)
	if n := float64(b.Initial) * math.Pow(b.Factor, float64(failures-1)); n < d {
		d = n
	}
	return time.Duration(d - d*max(0, b.Jitter)*random)
}
