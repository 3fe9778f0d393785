// Package duration parses the durations that users type.
package duration

import (
	"errors"
	"math"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/base/lazyregexp"
)

// The errors of Parse do not repeat the input. They complete a message such as
// `--ttl is "30": `.
var (
	errSyntax = errors.New("it must be a duration such as 10s, 5m, 2h or 1d")
	errNoUnit = errors.New("it must be a duration with a unit (ms, s, m, h or d), such as 10s")
	errRange  = errors.New("it must be a duration of at most 106751d")
)

const (
	number = `(\d+\.?\d*|\.\d+)`
	unit   = `(ns|us|µs|μs|ms|s|m|h|d)`
)

var (
	bareNumber = lazyregexp.New(`^[-+]?` + number + `$`)
	wellFormed = lazyregexp.New(`^[-+]?(` + number + unit + `)+$`)
	term       = lazyregexp.New(number + unit)
)

// Parse is time.ParseDuration with one more unit: d, a day of 24 hours, as in "1d12h".
func Parse(s string) (time.Duration, error) {
	if d, err := time.ParseDuration(s); err == nil {
		return d, nil
	}
	if bareNumber().MatchString(s) {
		return 0, errNoUnit
	}
	if !wellFormed().MatchString(s) {
		return 0, errSyntax
	}
	var sum time.Duration
	for rest := strings.TrimLeft(s, "-+"); rest != ""; {
		text := term().FindString(rest)
		rest = rest[len(text):]
		factor := time.Duration(1)
		if days, ok := strings.CutSuffix(text, "d"); ok {
			text, factor = days+"h", 24
		}
		d, err := time.ParseDuration(text)
		if err != nil || d > (math.MaxInt64-sum)/factor {
			return 0, errRange
		}
		sum += d * factor
	}
	if s[0] == '-' {
		return -sum, nil
	}
	return sum, nil
}
