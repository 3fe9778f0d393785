package server

import (
	"strconv"
	"time"

	"github.com/miwnode/miwnode/internal/app/settings"
	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/config/duration"
)

func parseStallTimeout(text string) (time.Duration, error) {
	if x, err := strconv.ParseFloat(text, 64); err == nil && x == 0 { // JSON does not tell 0 from 0.0
		return 0, nil
	}
	d, err := duration.Parse(text)
	if err != nil {
		return 0, err
	}
	return d, stall.Check(d)
}

// readStallTimeout returns the value of --stall-timeout, or 0.
func readStallTimeout(b *settings.Builder) time.Duration {
	text := b.Values["stall-timeout"].Text()
	if text == "" {
		return 0
	}
	d, err := parseStallTimeout(text)
	if err != nil {
		b.Errorf("stall-timeout", "is %q: %w", text, err)
	} else if d > 0 && b.Values["singleton"].Text() == "" && b.Values["group"].Text() == "" {
		b.Notef("stall-timeout", "has no effect: it applies only to the commands of --singleton and --group")
	}
	return d
}
