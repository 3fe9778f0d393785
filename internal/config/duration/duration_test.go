package duration

import (
	"errors"
	"testing"
	"time"
)

func TestParse(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"0": 0, "0d": 0, "1m30s": 90 * time.Second, "-1.5h": -90 * time.Minute,
		"1d": 24 * time.Hour, "+1d": 24 * time.Hour, "1.d": 24 * time.Hour, ".5d": 12 * time.Hour,
		"1.5d": 36 * time.Hour, "1d12h": 36 * time.Hour, "12h1d": 36 * time.Hour, "-1d12h": -36 * time.Hour,
		"1d1ms1µs": 24*time.Hour + 1001*time.Microsecond, "106751d": 106751 * 24 * time.Hour,
	} {
		if got, err := Parse(text); got != want || err != nil {
			t.Errorf("Parse(%q) = %v, %v, want %v", text, got, err, want)
		}
	}
}

func TestParseErrors(t *testing.T) {
	for want, texts := range map[error][]string{
		errNoUnit: {"30", "1.5", "-3"},
		errSyntax: {"", "d", ".d", "1dd", "1D", "1day", "1w", "1d12", "1d-1h", "--1d", "1 d", "1d\n"},
		errRange:  {"106752d", "106751d24h", "-106752d", "9999999999h", "99999999999999999999d"},
	} {
		for _, text := range texts {
			if got, err := Parse(text); !errors.Is(err, want) {
				t.Errorf("Parse(%q) = %v, %v, want the error %q", text, got, err, want)
			}
		}
	}
}
