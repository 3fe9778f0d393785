package schedule

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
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
// The cron library parses the fields and matches them against calendar times. This type maps
// those to instants, because the library skips or repeats a time when the zone's offset changes.
type Expression struct {
	text   string
	zone   *time.Location
	every  int64              // seconds; 0 unless it is an @every expression
	fields *cron.SpecSchedule // in UTC, which stands for the zone's calendar
	fixed  bool               // neither the minute nor the hour begins with *
}

const (
	never    = math.MaxInt64 // a due time that does not come
	maxEvery = 366 * 24 * time.Hour
	// anyDay is the library's flag for a day field that does not restrict the other one.
	anyDay = 1 << 63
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

var cronFields = [...]struct {
	name, values string
	parser       cron.Parser
}{
	{"second", "0-59", cron.NewParser(cron.Second)},
	{"minute", "0-59", cron.NewParser(cron.Minute)},
	{"hour", "0-23", cron.NewParser(cron.Hour)},
	{"day of month", "1-31", cron.NewParser(cron.Dom)},
	{"month", "1-12 or JAN-DEC", cron.NewParser(cron.Month)},
	{"day of week", "0-7 or SUN-SAT", cron.NewParser(cron.Dow)},
}

var (
	fieldsParser = cron.NewParser(cron.Second | cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow)
	// listItem excludes what the library would misread, such as an empty item or "*-5".
	listItem = regexp.MustCompile(`^(\*|\?|[[:alnum:]]+(-[[:alnum:]]+)?)(/\d{1,4})?$`)
	toSunday = regexp.MustCompile(`(?i)^(?:(\w+)-(?:0*7|sun)|(0*7))(?:/(\d+))?$`)
	weekdays = map[string]int{"sun": 0, "mon": 1, "tue": 2, "wed": 3, "thu": 4, "fri": 5, "sat": 6}
)

func (e *Expression) parseFields(words []string) error {
	if len(words) == 5 {
		words = append([]string{"0"}, words...)
	}
	if len(words) != len(cronFields) {
		return errors.New("it needs five fields (minute, hour, day of month, month, day of week), or six with seconds first")
	}
	for i, f := range cronFields {
		given, items := words[i], strings.Split(words[i], ",")
		valid := true
		for j, item := range items {
			valid = valid && listItem.MatchString(item)
			if i == len(cronFields)-1 {
				items[j] = withSundayAsZero(item)
			}
		}
		words[i] = strings.Join(items, ",")
		if _, err := f.parser.Parse(words[i]); err != nil || !valid {
			return fmt.Errorf("the %s is %q: use *, or values and ascending ranges in %s, with an optional /STEP", f.name, given, f.values)
		}
	}
	parsed, err := fieldsParser.Parse(strings.Join(words, " "))
	if err != nil {
		return err
	}
	e.fields = parsed.(*cron.SpecSchedule)
	e.fields.Location = time.UTC
	// As in the system's cron, a field is a wildcard if it begins with one, such as */2.
	wildcard := func(i int) bool { return words[i][0] == '*' || words[i][0] == '?' }
	e.fixed = !wildcard(1) && !wildcard(2)
	e.fields.Dom, e.fields.Dow = e.fields.Dom&^anyDay, e.fields.Dow&^anyDay
	if wildcard(3) || wildcard(5) {
		e.fields.Dom |= anyDay
	}
	if e.match(0) == never {
		return errors.New("no date has that day and month")
	}
	return nil
}

// withSundayAsZero rewrites a day of the week that is 7, or a range that ends with it, as a
// list of days from 0 to 6. The library accepts only those.
func withSundayAsZero(item string) string {
	m := toSunday.FindStringSubmatch(item)
	if m == nil || strings.HasPrefix(strings.ToLower(item), "sun-sun") {
		return item
	}
	from, named := weekdays[strings.ToLower(m[1])]
	var fromErr error
	if !named {
		from, fromErr = strconv.Atoi(m[1] + m[2])
	}
	step, stepErr := strconv.ParseUint(cmp.Or(m[3], "1"), 10, 16)
	if fromErr != nil || stepErr != nil || from > 7 || step == 0 {
		return item
	}
	var days []string
	for day := from; day <= 7; day += int(step) {
		days = append(days, strconv.Itoa(day%7))
	}
	return strings.Join(days, ",")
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

// match returns the first calendar time at or after from that matches the fields.
func (e *Expression) match(from int64) int64 {
	// The library looks five years ahead. February 29 falls on a given weekday within forty.
	for years := 0; years <= 40; years += 5 {
		if t := e.fields.Next(time.Unix(from-1, 0).UTC().AddDate(years, 0, 0)); !t.IsZero() {
			return t.Unix()
		}
	}
	return never
}

// is reports whether e was parsed from text, in its normal form, and zone.
func (e *Expression) is(text, zone string) bool { return e.text == text && e.zone.String() == zone }
