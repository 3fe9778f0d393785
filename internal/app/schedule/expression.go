package schedule

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"time"
	_ "time/tzdata" // for images without a time zone database

	"github.com/robfig/cron/v3"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/config/duration"
)

// Expression is a parsed cron expression in a time zone. It is immutable.
//
// The cron library parses the fields and matches the time of day. This type maps calendar times
// to instants, because the library skips or repeats a time when the zone's offset changes.
type Expression struct {
	text  string
	zone  *time.Location
	every int64 // seconds; 0 unless it is an @every expression
	days  days
	times cron.SpecSchedule // on every day in UTC, which stands for the zone's calendar
	fixed bool              // neither the minute nor the hour begins with *
}

const (
	never    = math.MaxInt64 // a due time that does not come
	maxEvery = 366 * 24 * time.Hour
)

var descriptors = map[string]string{
	"@yearly": "0 0 1 1 *", "@annually": "0 0 1 1 *", "@monthly": "0 0 1 * *", "@weekly": "0 0 * * 0",
	"@daily": "0 0 * * *", "@midnight": "0 0 * * *", "@hourly": "0 * * * *",
}

// Parse parses five fields, six with leading seconds, a descriptor such as @daily, or
// "@every D". The zone is an IANA name; "" means UTC.
func Parse(expression, zone string) (*Expression, error) {
	// AWS requires ? in one of its day fields, which are the hour and the month here.
	if words := strings.Fields(expression); len(words) == 6 && !strings.Contains(expression, "TZ=") && strings.Contains(words[2]+words[4], "?") {
		return nil, fmt.Errorf("invalid cron expression %q: it looks like an AWS expression, which ends with a year, but six fields begin with seconds: "+
			"remove the year and write days of the week as names, or replace ? with * if the first field is seconds", expression)
	}
	return parseStored(expression, zone)
}

// parseStored is Parse for the expression of a record. It accepts all that any release has stored.
func parseStored(expression, zone string) (*Expression, error) {
	words := strings.Fields(expression)
	e := &Expression{text: strings.Join(words, " ")}
	var err error
	if e.zone, err = loadZone(cmp.Or(zone, "UTC")); err != nil {
		return nil, err
	}
	switch {
	case len(e.text) > fsm.MaxScheduleExpressionBytes:
		return nil, fmt.Errorf("the cron expression has %d bytes: at most %d are allowed", len(e.text), fsm.MaxScheduleExpressionBytes)
	case len(words) > 0 && words[0] == "@every":
		err = e.parseEvery(words[1:])
	case descriptors[e.text] != "":
		err = e.parseFields(strings.Fields(descriptors[e.text]))
	case strings.HasPrefix(e.text, "@"):
		err = errors.New("use @hourly, @daily, @weekly, @monthly, @yearly or @every DURATION")
	case strings.Contains(e.text, "TZ="):
		err = errors.New("set the time zone separately")
	default:
		err = e.parseFields(words)
	}
	if err != nil {
		return nil, fmt.Errorf("invalid cron expression %q: %w", expression, err)
	}
	return e, nil
}

// zones caches locations by name, because loading one reads a file.
var zones sync.Map

func loadZone(name string) (*time.Location, error) {
	if zone, ok := zones.Load(name); ok {
		return zone.(*time.Location), nil
	}
	zone, err := time.LoadLocation(name)
	if err != nil || name == "Local" || name == "localtime" || len(name) > fsm.MaxScheduleZoneBytes { // replicas must agree on the zone
		return nil, fmt.Errorf("unknown time zone %q: use an IANA name such as Europe/Berlin", name)
	}
	zones.Store(name, zone)
	return zone, nil
}

func (e *Expression) parseEvery(args []string) error {
	if len(args) == 1 {
		if d, err := duration.Parse(args[0]); err == nil && d >= time.Second && d <= maxEvery && d%time.Second == 0 {
			e.every = int64(d / time.Second)
			return nil
		}
	}
	return errors.New("@every takes one duration of whole seconds, from 1s to 366d, such as 90s or 1h30m")
}

// Next returns the first due time after the given one, in the expression's zone, or the zero
// time if there is none.
//
// An @every expression is due at the multiples of its interval since the Unix epoch. An
// expression with a fixed minute and hour is due once on the days on which the clocks change:
// at the change if its time is left out, and the first time if its time is repeated. Any other
// expression is due whenever the zone's clocks show a matching time.
func (e *Expression) Next(after time.Time) time.Time {
	due := e.next(after.Unix())
	if due == never {
		return time.Time{}
	}
	return e.time(due)
}

func (e *Expression) time(unix int64) time.Time { return time.Unix(unix, 0).In(e.zone) }

// next is Next in Unix seconds. It searches the periods of constant offset in turn.
func (e *Expression) next(after int64) int64 {
	if e.every != 0 {
		return (after/e.every + 1) * e.every
	}
	offsetAt := func(t int64) int64 {
		_, offset := e.time(t).Zone()
		return int64(offset)
	}
	for t := after + 1; ; {
		start, end := e.time(t).ZoneBounds()
		offset := offsetAt(t)
		from := t + offset
		if change := start.Unix(); e.fixed && !start.IsZero() {
			reached := change + offsetAt(change-1) // what the clocks showed when they changed
			if t == change && e.match(reached) < from {
				return t
			}
			from = max(from, reached)
		}
		match := e.match(from)
		if match == never {
			return never
		}
		if end.Unix() > t {
			t = end.Unix()
		} else { // on the last day of a leap year, ZoneBounds can report an end that has passed
			t += 3600
		}
		if end.IsZero() || match-offset < t {
			return match - offset
		}
	}
}

// previous returns the last due time up to the given one, or 0 if there is none since 1970.
func (e *Expression) previous(upTo int64) int64 {
	low, high := int64(0), upTo
	for low < high {
		if mid := low + (high-low)/2; e.next(mid) > upTo {
			high = mid
		} else {
			low = mid + 1
		}
	}
	return low
}

// match returns the first calendar time at or after from that matches the fields.
func (e *Expression) match(from int64) int64 {
	t := time.Unix(from, 0).UTC()
	// February 29 falls on a given weekday within forty years.
	for end := t.AddDate(41, 0, 0); t.Before(end); {
		year, month, day := t.Date()
		if !e.days.hasMonth(month) {
			t = time.Date(year, month+1, 1, 0, 0, 0, 0, time.UTC)
			continue
		}
		tomorrow := time.Date(year, month, day+1, 0, 0, 0, 0, time.UTC)
		if e.days.has(day, t.Weekday(), time.Date(year, month+1, 0, 0, 0, 0, 0, time.UTC).Day()) {
			if at := e.times.Next(t.Add(-time.Second)); at.Before(tomorrow) {
				return at.Unix()
			}
		}
		t = tomorrow
	}
	return never
}

// is reports whether e was parsed from text, in its normal form, and zone.
func (e *Expression) is(text, zone string) bool { return e.text == text && e.zone.String() == zone }
