package schedule

import (
	"testing"
	"time"
)

// calendarDay is a date with facts that were counted by walking through its month.
type calendarDay struct {
	time.Time         // midnight in UTC
	nth          int  // occurrence of its weekday
	last, lastOf bool // of the month, and of its weekday in the month
}

func calendar(fromYear, years int) (all []calendarDay) {
	for first := time.Date(fromYear, 1, 1, 0, 0, 0, 0, time.UTC); first.Year() < fromYear+years; first = first.AddDate(0, 1, 0) {
		var seen, latest [7]int
		for d := first; d.Month() == first.Month(); d = d.Add(24 * time.Hour) {
			seen[d.Weekday()]++
			latest[d.Weekday()] = len(all)
			all = append(all, calendarDay{Time: d, nth: seen[d.Weekday()]})
		}
		all[len(all)-1].last = true
		for _, i := range latest {
			all[i].lastOf = true
		}
	}
	return all
}

// The zones change their clocks on last Sundays, on second Sundays, at midnight and by half an hour.
func TestNext_AgreesWithCalendar(t *testing.T) {
	days := calendar(2012, 30)
	for fields, due := range map[string]func(calendarDay) bool{
		"L * *":          func(d calendarDay) bool { return d.last },
		"1,15,l * ?":     func(d calendarDay) bool { return d.last || d.Day() == 1 || d.Day() == 15 },
		"L 2,DEC *":      func(d calendarDay) bool { return d.last && (d.Month() == 2 || d.Month() == 12) },
		"L * MON":        func(d calendarDay) bool { return d.last || d.Weekday() == time.Monday },
		"L * */6":        func(d calendarDay) bool { return d.last && d.Weekday()%6 == 0 },
		"* * FRI#2":      func(d calendarDay) bool { return d.Weekday() == time.Friday && d.nth == 2 },
		"? * FRIL":       func(d calendarDay) bool { return d.Weekday() == time.Friday && d.lastOf },
		"* * sunl,Sun#2": func(d calendarDay) bool { return d.Weekday() == time.Sunday && (d.lastOf || d.nth == 2) },
		"* * SAT#5,SATL": func(d calendarDay) bool { return d.Weekday() == time.Saturday && d.lastOf },
		"* * WED#5":      func(d calendarDay) bool { return d.Weekday() == time.Wednesday && d.nth == 5 },
		"* * MON#1,4": func(d calendarDay) bool {
			return d.Weekday() == time.Monday && d.nth == 1 || d.Weekday() == time.Thursday
		},
		"*/2 * TUE#3": func(d calendarDay) bool { return d.Day()%2 == 1 && d.Weekday() == time.Tuesday && d.nth == 3 },
		"10 */3 THU#4": func(d calendarDay) bool {
			return d.Month()%3 == 1 && (d.Day() == 10 || d.Weekday() == time.Thursday && d.nth == 4)
		},
		"29-31 2,4 *": func(d calendarDay) bool { return d.Day() >= 29 && (d.Month() == 2 || d.Month() == 4) },
	} {
		for _, zone := range []string{"UTC", "Europe/Berlin", "America/New_York", "America/Havana", "America/Santiago", "Australia/Lord_Howe", "Pacific/Kiritimati"} {
			for clock, want := range map[string]string{"0 0": "00:00", "30 2": "02:30", "59 23": "23:59"} {
				e := mustParse(t, clock+" "+fields, zone)
				at := time.Date(2012, 1, 1, 0, 0, 0, 0, e.zone).Add(-time.Second)
				for _, d := range days {
					if !due(d) {
						continue
					}
					before := at
					at = e.Next(before)
					change, _ := at.ZoneBounds()
					if at.Format(time.DateOnly) != d.Format(time.DateOnly) || at.Format("15:04") != want && !at.Equal(change) {
						t.Fatalf("%s in %s: %v follows %v, want %s on %s", e.text, zone, at, before, want, d.Format(time.DateOnly))
					}
				}
				if next := e.Next(at); next.Year() < 2042 {
					t.Fatalf("%s in %s: %v is not in the calendar", e.text, zone, next)
				}
			}
		}
	}
}

func TestPrevious(t *testing.T) {
	for _, expression := range []string{"* * * * * *", "@every 90m", "30 2 * * *", "30 * * * *", "0 6 L * *", "0 0 29 2 *"} {
		e := mustParse(t, expression, "Europe/Berlin")
		if got := e.previous(e.next(0) - 1); got != 0 {
			t.Errorf("%s: %d precedes the first due time", expression, got)
		}
		due := e.next(time.Date(2027, 10, 30, 20, 0, 0, 0, time.UTC).Unix())
		for range 10 {
			next := e.next(due)
			if at, before := e.previous(due), e.previous(next-1); at != due || before != due {
				t.Fatalf("%s: got %d and %d, want %d", expression, at, before, due)
			}
			due = next
		}
	}
}
