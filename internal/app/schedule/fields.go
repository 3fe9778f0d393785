package schedule

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/robfig/cron/v3"

	"github.com/miwnode/miwnode/internal/base/lazyregexp"
)

// The positions of the fields.
const (
	secondField = iota
	minuteField
	hourField
	monthDayField
	monthField
	weekdayField
)

var cronFields = [...]struct {
	name, values, relative string
	parser                 cron.Parser
}{
	{"second", "0-59", "", cron.NewParser(cron.Second)},
	{"minute", "0-59", "", cron.NewParser(cron.Minute)},
	{"hour", "0-23", "", cron.NewParser(cron.Hour)},
	{"day of month", "1-31", ", or L for the last day", cron.NewParser(cron.Dom)},
	{"month", "1-12 or JAN-DEC", "", cron.NewParser(cron.Month)},
	{"day of week", "0-7 or SUN-SAT", ", or FRI#2 for the second Friday and FRIL for the last", cron.NewParser(cron.Dow)},
}

var (
	// listItem excludes what the library would misread, such as an empty item or "*-5".
	listItem = lazyregexp.New(`^(\*|\?|[[:alnum:]]+(-[[:alnum:]]+)?)(/\d{1,4})?$`)
	toSunday = lazyregexp.New(`(?i)^(?:(\w+)-(?:0*7|sun)|(0*7))(?:/(\d+))?$`)
	weekdays = map[string]int{"sun": 0, "mon": 1, "tue": 2, "wed": 3, "thu": 4, "fri": 5, "sat": 6}
)

func (e *Expression) parseFields(words []string) error {
	if len(words) == 5 {
		words = append([]string{"0"}, words...)
	}
	if len(words) != len(cronFields) {
		return errors.New("it needs five fields (minute, hour, day of month, month, day of week), or six with seconds first")
	}
	var sets [len(cronFields)]uint64
	for i, word := range words {
		for item := range strings.SplitSeq(word, ",") {
			if relative, err := e.days.addRelative(i, item); err != nil {
				return fmt.Errorf("the %s is %q: %w", cronFields[i].name, word, err)
			} else if relative {
				continue
			}
			set, ok := parseItem(i, item)
			if !ok {
				f := cronFields[i]
				return fmt.Errorf("the %s is %q: use *, or values and ascending ranges in %s, with an optional /STEP%s", f.name, word, f.values, f.relative)
			}
			sets[i] |= set
		}
	}
	const all = math.MaxUint64
	e.times = cron.SpecSchedule{Second: sets[secondField], Minute: sets[minuteField], Hour: sets[hourField], Dom: all, Month: all, Dow: all, Location: time.UTC}
	e.days.monthDays, e.days.months, e.days.weekdays = sets[monthDayField], sets[monthField], sets[weekdayField]
	// As in the system's cron, a field is a wildcard if it begins with one, such as */2.
	wildcard := func(i int) bool { return words[i][0] == '*' || words[i][0] == '?' }
	e.fixed = !wildcard(minuteField) && !wildcard(hourField)
	e.days.both = wildcard(monthDayField) || wildcard(weekdayField)
	if e.match(0) == never {
		return errors.New("no date has that day and month")
	}
	return nil
}

// parseItem returns the values that an item of a field's list stands for, as bits.
func parseItem(field int, item string) (set uint64, ok bool) {
	if !listItem().MatchString(item) {
		return 0, false
	}
	if field == weekdayField {
		item = withSundayAsZero(item)
	}
	parsed, err := cronFields[field].parser.Parse(item)
	if err != nil {
		return 0, false
	}
	s := parsed.(*cron.SpecSchedule)
	return [...]uint64{s.Second, s.Minute, s.Hour, s.Dom, s.Month, s.Dow}[field], true
}

// withSundayAsZero rewrites a day of the week that is 7, or a range that ends with it, as a
// list of days from 0 to 6. The library accepts only those.
func withSundayAsZero(item string) string {
	m := toSunday().FindStringSubmatch(item)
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
