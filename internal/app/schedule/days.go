package schedule

import (
	"errors"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/base/lazyregexp"
)

// days is the set of dates on which an expression is due. In its bit sets, bit N stands for the
// value N.
type days struct {
	months, monthDays, weekdays uint64
	lastDay                     bool     // L
	weeks                       [7]uint8 // by weekday, its occurrences in the month: 1 to 5 or lastWeek
	both                        bool     // a date must match both day fields, not only one
}

const lastWeek = 0

func (d *days) hasMonth(m time.Month) bool { return d.months>>m&1 != 0 }

// has reports whether the set has a day of a month with the given length.
func (d *days) has(day int, weekday time.Weekday, length int) bool {
	occurrences := uint8(1) << ((day + 6) / 7)
	if day+7 > length {
		occurrences |= 1 << lastWeek
	}
	byMonthDay := d.monthDays>>day&1 != 0 || d.lastDay && day == length
	byWeekday := d.weekdays>>weekday&1 != 0 || d.weeks[weekday]&occurrences != 0
	if d.both {
		return byMonthDay && byWeekday
	}
	return byMonthDay || byWeekday
}

var relativeWeekday = lazyregexp.New(`^(sun|mon|tue|wed|thu|fri|sat|\d+)(l|#\d+)$`)

// addRelative adds an item of a field if it is L, or a weekday with # or L.
func (d *days) addRelative(field int, item string) (added bool, err error) {
	item = strings.ToLower(item)
	if field == monthDayField && item == "l" {
		d.lastDay = true
		return true, nil
	}
	if field != weekdayField {
		return false, nil
	}
	m := relativeWeekday().FindStringSubmatch(item)
	if m == nil {
		return false, nil
	}
	weekday, named := weekdays[m[1]]
	week, valid := map[string]int{"l": lastWeek, "#1": 1, "#2": 2, "#3": 3, "#4": 4, "#5": 5}[m[2]]
	switch {
	case !named:
		return false, errors.New("write the day before # or L as a name, as in FRI#2 or FRIL, because cron counts Sunday as 0, but Quartz and AWS as 1")
	case !valid:
		return false, errors.New("the number after # must be 1 to 5")
	}
	d.weeks[weekday] |= 1 << week
	return true, nil
}
