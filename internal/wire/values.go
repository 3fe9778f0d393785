package wire

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/miwnode/miwnode/internal/config/duration"
)

// Duration is a time.Duration that is encoded in JSON as a string such as "1m30s".
type Duration time.Duration

// MarshalJSON writes the duration as a Go string.
func (d Duration) MarshalJSON() ([]byte, error) {
	return []byte(`"` + time.Duration(d).String() + `"`), nil
}

// UnmarshalJSON accepts a Go duration string, with "d" as an additional unit of 24 hours.
func (d *Duration) UnmarshalJSON(b []byte) error {
	if string(b) == "null" {
		return nil
	}
	var s string
	if err := json.Unmarshal(b, &s); err != nil {
		return errors.New(`must be a duration string such as "10s"`)
	}
	v, err := duration.Parse(s)
	if err != nil {
		return fmt.Errorf("is %.100q: %w", s, err)
	}
	*d = Duration(v)
	return nil
}

func (d Duration) String() string { return time.Duration(d).String() }

// Names is a list of names. In JSON, a single string means a list of one.
type Names []string

// UnmarshalJSON accepts a string or a list of strings.
func (n *Names) UnmarshalJSON(b []byte) error {
	if string(b) == "null" {
		return nil
	}
	var one string
	if json.Unmarshal(b, &one) == nil {
		*n = Names{one}
		return nil
	}
	var all []string
	if json.Unmarshal(b, &all) != nil {
		return errors.New("must be a string or a list of strings")
	}
	*n = all
	return nil
}
