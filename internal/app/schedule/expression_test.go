package schedule

import (
	"strings"
	"testing"
	"time"
)

func mustParse(t testing.TB, expression, zone string) *Expression {
	t.Helper()
	e, err := Parse(expression, zone)
	if err != nil {
		t.Fatal(err)
	}
	return e
}

func TestNext(t *testing.T) {
	for _, tc := range []struct{ name, expression, zone, after, want string }{
		{"weekdays", "0 6 * * MON-FRI", "", "2027-01-01T06:00:00Z", "2027-01-04T06:00:00Z 2027-01-05T06:00:00Z"},
		{"seconds", "*/20 * * * * *", "", "2027-01-01T00:00:20.5Z", "2027-01-01T00:00:40Z 2027-01-01T00:01:00Z"},
		{"daily", "@daily", "Asia/Kolkata", "2027-01-01T00:00:00Z", "2027-01-02T00:00:00+05:30"},
		{"every", "@every 90m", "", "2027-01-01T00:10:00Z", "2027-01-01T01:30:00Z 2027-01-01T03:00:00Z"},
		{"Sunday as 7", "0 0 * * 7", "", "2027-01-01T00:00:00Z", "2027-01-03T00:00:00Z 2027-01-10T00:00:00Z"},
		{"range to 7", "0 0 * * 6-7", "", "2027-01-01T00:00:00Z", "2027-01-02T00:00:00Z 2027-01-03T00:00:00Z 2027-01-09T00:00:00Z"},
		{"range to Sunday", "0 0 * * sat-SUN", "", "2027-01-01T00:00:00Z", "2027-01-02T00:00:00Z 2027-01-03T00:00:00Z 2027-01-09T00:00:00Z"},
		{"step to 7", "0 0 * * 3-7/4", "", "2027-01-01T00:00:00Z", "2027-01-03T00:00:00Z 2027-01-06T00:00:00Z 2027-01-10T00:00:00Z"},
		{"Sunday as 07", "00 00 * * 01,07", "", "2027-01-01T00:00:00Z", "2027-01-03T00:00:00Z 2027-01-04T00:00:00Z 2027-01-10T00:00:00Z"},
		{"step to 07", "0 0 * * 03-07/04", "", "2027-01-01T00:00:00Z", "2027-01-03T00:00:00Z 2027-01-06T00:00:00Z 2027-01-10T00:00:00Z"},
		{"either day", "0 0 2 * MON", "", "2027-01-01T00:00:00Z", "2027-01-02T00:00:00Z 2027-01-04T00:00:00Z"},
		{"both days after a wildcard", "0 0 */2 * MON", "", "2027-01-01T00:00:00Z", "2027-01-11T00:00:00Z 2027-01-25T00:00:00Z"},
		{"a leap day on a Sunday", "0 0 29 2 */7", "Europe/Berlin", "2033-01-01T00:00:00Z", "2060-02-29T00:00:00+01:00"},
		{"the last day", "0 6 L * *", "", "2028-01-31T06:00:00Z", "2028-02-29T06:00:00Z 2028-03-31T06:00:00Z 2028-04-30T06:00:00Z"},
		{"the second Friday", "0 0 6 ? * FRI#2", "", "2027-01-01T00:00:00Z", "2027-01-08T06:00:00Z 2027-02-12T06:00:00Z"},
		{"the last Sunday, left out", "30 2 * 3 SUNL", "Europe/Berlin", "2027-01-01T00:00:00Z", "2027-03-28T03:00:00+02:00 2028-03-26T03:00:00+02:00"},
		{"a fifth Monday in February", "0 0 * FEB MON#5", "", "2072-03-01T00:00:00Z", "2112-02-29T00:00:00Z"},
		{"the last day of a leap year", "0 12 * * *", "Europe/Berlin", "2040-12-30T12:00:00Z", "2040-12-31T12:00:00+01:00 2041-01-01T12:00:00+01:00"},
		{"left out", "30 2 * * *", "Europe/Berlin", "2027-03-27T12:00:00Z", "2027-03-28T03:00:00+02:00 2027-03-29T02:30:00+02:00"},
		{"repeated", "30 2 * * *", "Europe/Berlin", "2027-10-30T12:00:00Z", "2027-10-31T02:30:00+02:00 2027-11-01T02:30:00+01:00"},
		{"midnight left out", "@daily", "America/Santiago", "2027-09-04T12:00:00Z", "2027-09-05T01:00:00-03:00 2027-09-06T00:00:00-03:00"},
		{"hourly in spring", "30 * * * *", "Europe/Berlin", "2027-03-28T00:00:00Z", "2027-03-28T01:30:00+01:00 2027-03-28T03:30:00+02:00"},
		{"hourly in autumn", "30 * * * *", "Europe/Berlin", "2027-10-31T00:00:00Z", "2027-10-31T02:30:00+02:00 2027-10-31T02:30:00+01:00"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			e := mustParse(t, tc.expression, tc.zone)
			at, err := time.Parse(time.RFC3339, tc.after)
			if err != nil {
				t.Fatal(err)
			}
			for want := range strings.FieldsSeq(tc.want) {
				if at = e.Next(at); at.Format(time.RFC3339) != want {
					t.Fatalf("got %s, want %s", at.Format(time.RFC3339), want)
				}
			}
		})
	}
}

// Whatever its time of day, a fixed-time job is due once on every date, and the result does not
// depend on where the search starts. Lord Howe changes by half an hour, Havana at midnight.
func TestNext_OncePerDay(t *testing.T) {
	for _, zone := range []string{"Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "America/Havana", "America/Santiago", "Africa/Casablanca"} {
		for _, expression := range []string{"0 0 * * *", "30 0 * * *", "0 1 * * *", "45 1 * * *", "0 2 * * *", "15 2 * * *", "0 3 * * *", "30 23 * * *"} {
			e := mustParse(t, expression, zone)
			due := e.Next(time.Date(2027, 6, 1, 0, 0, 0, 0, time.UTC))
			for range 2 * 366 {
				next := e.Next(due)
				y, m, d := due.Date()
				if want := time.Date(y, m, d+1, 0, 0, 0, 0, time.UTC).Format(time.DateOnly); next.Format(time.DateOnly) != want {
					t.Fatalf("%s in %s: %v follows %v", expression, zone, next, due)
				}
				for _, from := range []time.Time{due.Add(40 * time.Minute), due.Add(time.Hour - time.Second), next.Add(-time.Second)} {
					if got := e.Next(from); !got.Equal(next) {
						t.Fatalf("%s in %s: %v follows %v, want %v", expression, zone, got, from, next)
					}
				}
				due = next
			}
		}
	}
}

func TestParse_Errors(t *testing.T) {
	for expression, want := range map[string]string{
		"": "five fields", "* * * *": "five fields", "* * * * * * *": "five fields",
		"60 * * * *": `minute is "60"`, "0 24 * * *": "hour is", "0 0 0 * *": "day of month is",
		"0 0 LW * *": "or L for the last day", "0 0 L-3 * *": "day of month is", "0 0 15W * *": "day of month is", "0 0 L/2 * *": "day of month is",
		"0 0 * * 5#2": "as a name", "0 0 * * 5L": "as a name", "0 0 * * MON,06l": "as a name", "0 0 * * L": "FRIL for the last",
		"0 0 * * FRI#0": "1 to 5", "0 0 * * FRI#6": "1 to 5", "0 0 * * FRI#": "day of week is", "0 0 * * MON-FRI#2": "day of week is",
		"0 0 * * FRI#2/2": "day of week is", "0 0 FRIL * *": "day of month is", "L * * * *": "minute is", "0 0 */31 * FRI#2": "no date",
		"0 0 * 13 *": "month is", "0 0 * * 8": "day of week is", "0 0 * * 8-7": "day of week is", "0 0 * * FRI-MON": "ascending",
		"*/0 * * * *": "minute is", "0 0 * * 1-7/0": "day of week is", ", * * * *": "minute is", "*-5 * * * *": "minute is",
		"0 0 30 2 *": "no date", "@reboot": "use @hourly", "TZ=UTC": "separately", "TZ=UTC 0 ? * * *": "separately", "CRON_TZ=UTC 0 0 * * *": "separately",
		"@every": "one duration", "@every 1500ms": "whole seconds", "@every 0s": "from 1s", "@every 400d": "366d",
		strings.Repeat("1,", 200) + "1 * * * *": "at most 400",
	} {
		if _, err := Parse(expression, ""); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", expression, err, want)
		}
	}
	for _, zone := range []string{"Mars/Olympus", "Local", "../etc/passwd"} {
		if _, err := Parse("@daily", zone); err == nil || !strings.Contains(err.Error(), "IANA") {
			t.Errorf("zone %q: got %v", zone, err)
		}
	}
}

func TestParse_RefusesAWSExpressions(t *testing.T) {
	for _, expression := range []string{
		"30 5 * * ? *", "0/10 * * * ? *", "15 7 ? * 2-6 *", " 30\t5  * * ?\u00a0*\r\n", "0 18 ? * MON-FRI *", "0 8 1 * ? 2027", "cron(30 5 * * ? *)",
	} {
		if _, err := Parse(expression, ""); err == nil || !strings.Contains(err.Error(), "AWS expression, which ends with a year") {
			t.Errorf("%q: got %v", expression, err)
		}
	}
	for expression, want := range map[string]string{
		"30 5 * * ?": "Fri 05:30:00", "15 7 ? * MON": "Mon 07:15:00", "30 ? * ? *": "Fri 00:30:00",
		"0 30 5 * * ?": "Fri 05:30:00", "0 15 7 ? * MON": "Mon 07:15:00", "30 5 * * * *": "Fri 00:05:30",
	} {
		if got := mustParse(t, expression, "").Next(time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)).Format("Mon 15:04:05"); got != want {
			t.Errorf("%q is first due on %s, want %s", expression, got, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	for _, seed := range []string{"0 6 * * MON-FRI", "*/5 1,2 3-7/2 */2 jan 5-7", "0 0 1,L * fri#5,sunL", "@every 1d", "@weekly"} {
		f.Add(seed, uint32(1_800_000_000))
	}
	f.Fuzz(func(t *testing.T, expression string, after uint32) {
		e, err := Parse(expression, "Australia/Lord_Howe")
		if err != nil {
			return
		}
		next := e.next(int64(after))
		if next <= int64(after) || next == never || mustParse(t, e.text, e.zone.String()).next(next-1) != next {
			t.Errorf("%q: %d follows %d", expression, next, after)
		}
	})
}
