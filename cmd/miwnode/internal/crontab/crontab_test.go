package crontab

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/schedule"
)

func parse(text string) (entries []Entry, errs, notes []string) {
	into := func(list *[]string) Reporter {
		return func(line int, format string, args ...any) {
			*list = append(*list, fmt.Sprintf("%d: ", line)+fmt.Sprintf(format, args...))
		}
	}
	entries = Parse(text, fsm.MaxWorkloads, into(&errs), into(&notes))
	return entries, errs, notes
}

func mustParse(t *testing.T, text string) []Entry {
	t.Helper()
	entries, errs, notes := parse(text)
	if len(errs)+len(notes) > 0 {
		t.Fatalf("%q: errors %q, notes %q", text, errs, notes)
	}
	return entries
}

const sample = `# m h  dom mon dow   command
# Name: Jobs of the billing service
MAILTO=""

  # name: report
	0  6 * JAN-mar	Mon-FRI   report --to a=b  # for the shell
GREETING = " hello "
'A B'='$HOME'
CRON_TZ=Europe/Berlin
RANDOM_DELAY=5
MIW_CRON_MISSED=all:1d
MIW_CRON_TIMEOUT=10m
MIW_CRON_RETRY_LOST=2
#name:mail
@weekly mail ops%Hello,%%100\% done
GREETING=two words
CRON_TZ=
MIW_CRON_JITTER=3s
MIW_CRON_TIMEOUT=
# name: tick
@every 90s date +\%s`

func TestParse_RetriesAndCalendarDays(t *testing.T) {
	got := mustParse(t, "MIW_CRON_RETRIES=3\nMIW_CRON_RETRY_DELAY=1m\n0 6 L * * a\nMIW_CRON_RETRIES=\nMIW_CRON_RETRY_DELAY=\n0 6 1,l * fri#2,SUNL b # c")
	if len(got) != 2 {
		t.Fatalf("got %+v", got)
	}
	if e := got[0]; e.Expression != "0 6 L * *" || e.Retries != 3 || e.RetryDelay != time.Minute || e.RetryLost != 0 {
		t.Errorf("got %+v", e)
	}
	if e := got[1]; e.Expression != "0 6 1,l * fri#2,SUNL" || e.Command != "b # c" || e.Retries != 0 || e.RetryDelay != 0 {
		t.Errorf("got %+v", e)
	}
}

func TestParse(t *testing.T) {
	got := mustParse(t, sample)
	want := []Entry{
		{
			Definition: schedule.Definition{Name: "report", Expression: "0 6 * JAN-mar Mon-FRI"},
			Named:      true, Line: 6, Command: "report --to a=b  # for the shell", Env: []string{"MAILTO="},
		},
		{
			Definition: schedule.Definition{
				Name: "mail", Expression: "@weekly", Zone: "Europe/Berlin",
				Missed: schedule.RunAll, Window: 24 * time.Hour, Timeout: 10 * time.Minute, Jitter: 5 * time.Minute, RetryLost: 2,
			},
			Named: true, Line: 15, Command: "mail ops", Input: "Hello,\n\n100% done\n",
			Env: []string{
				"MAILTO=", "GREETING= hello ", "A B=$HOME", "CRON_TZ=Europe/Berlin", "RANDOM_DELAY=5",
				"MIW_CRON_MISSED=all:1d", "MIW_CRON_TIMEOUT=10m", "MIW_CRON_RETRY_LOST=2",
			},
		},
		{
			Definition: schedule.Definition{Name: "tick", Expression: "@every 90s", Missed: schedule.RunAll, Window: 24 * time.Hour, Jitter: 3 * time.Second, RetryLost: 2},
			Named:      true, Line: 21, Command: "date +%s",
			Env: []string{
				"MAILTO=", "A B=$HOME", "RANDOM_DELAY=5", "MIW_CRON_MISSED=all:1d", "MIW_CRON_RETRY_LOST=2",
				"GREETING=two words", "CRON_TZ=", "MIW_CRON_JITTER=3s", "MIW_CRON_TIMEOUT=",
			},
		},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
}

func TestTimesAsInCron(t *testing.T) {
	saturday := time.Date(2026, 1, 3, 12, 0, 0, 0, time.UTC)
	for fields, want := range map[string]string{
		"0 0 * * 0":        "Sun Jan 4",
		"0 0 * * 7":        "Sun Jan 4",
		"0 0 * * 5-7":      "Sun Jan 4",
		"00 00 * * sun":    "Sun Jan 4",
		"0 0 1 feb *":      "Sun Feb 1",
		"0 0 15 * tue":     "Tue Jan 6",  // either day field
		"0 0 */2 * tue":    "Tue Jan 13", // both, because one begins with *
		"0 0 1-31/2 * tue": "Mon Jan 5",
		"@midnight":        "Sun Jan 4",
		"@annually":        "Fri Jan 1",
	} {
		e := mustParse(t, fields+" true")[0]
		expr, err := schedule.Parse(e.Expression, e.Zone)
		if err != nil {
			t.Fatal(err)
		}
		if got := expr.Next(saturday).Format("Mon Jan 2"); got != want {
			t.Errorf("%s is next due on %s, want %s", fields, got, want)
		}
	}
}

func TestParse_StopsAtTheLimit(t *testing.T) {
	report := func(line int, format string, _ ...any) { t.Errorf("line %d: %s", line, format) }
	if got := Parse(strings.Repeat("@daily x\n", 100)+"invalid", 3, report, report); len(got) != 4 {
		t.Errorf("got %d entries, want one more than there is room for", len(got))
	}
}

func TestPercent(t *testing.T) {
	for text, want := range map[string][2]string{
		`cat`:            {"cat", ""},
		`cat%`:           {"cat", ""},
		`cat%%`:          {"cat", "\n"},
		`cat%a%b%`:       {"cat", "a\nb\n"},
		`echo \%\n%\%\n`: {`echo %\n`, `%\n` + "\n"},
		`echo \\%a`:      {`echo \\`, "a\n"},
	} {
		if command, input := cutInput(text); [2]string{command, input} != want {
			t.Errorf("%s: command %q and input %q, want %q", text, command, input, want)
		}
	}
}

func TestRefusedLines(t *testing.T) {
	for line, want := range map[string]string{
		"61 * * * * x":                         "61",
		"* * * * x hunter2":                    "field 5 is not a time field",
		"* * *":                                "incomplete",
		"* * * * *":                            "no command",
		"@daily # later":                       "no command",
		"@daily %hunter2":                      "no command",
		"@fortnightly x":                       "@fortnightly",
		"*/5 * * * * * x":                      "five time fields",
		"0 0 6 * * MON-FRI x":                  "five time fields",
		"0 0 6 * * L x":                        "five time fields",
		"0 0 6 * * FRIL x":                     "five time fields",
		"0 0 6 * * mon#1,fril x":               "five time fields",
		"0 6 * * * 2030 x":                     "five time fields",
		"@every 1h 30m x":                      "one duration",
		"@reboot x":                            "use --singleton",
		"0~30 * * * * x":                       "set RANDOM_DELAY",
		"-0 * * * * x":                         "leading -",
		"0 * * * * -n x":                       "options before the command",
		"17 * * * * root run-parts /etc":       "system crontab",
		`@daily x \`:                           "cannot be continued",
		"0\u00a00 * * * * x":                   "U+00A0",
		"0 0 * * 1–5 x":                        "U+2013",
		"@daily \u00a0x":                       "U+00A0",
		"@daily x\x00":                         "NUL",
		"# a\r@daily x":                        "carriage return",
		"@daily " + strings.Repeat("x", 1<<16): "longer than 64 KiB",
		"curl -u hunter2":                      "not an entry",
		"export A=hunter2":                     "remove export",
		`A="hunter2`:                           "closing quote",
		`A="hunter2" # comment`:                "closing quote",
		"A=hunter2 0 6 * * * x":                "on its own line",
		"CRON_TZ=Europe/Berlin @daily x":       "on its own line",
		"CRON_TZ=Mars/Olympus":                 "Mars/Olympus",
		"CRON_TZ=Local":                        "Local",
		"RANDOM_DELAY=5m":                      "number of minutes",
		"MIW_DUE=now":                          "set by the node",
		"MLS_LEVEL=SystemHigh":                 "not supported",
		"MIW_CRON_MISSED=all":                  "such as all:24h",
		"MIW_CRON_TIMEOUT=-1s":                 "negative",
		"MIW_CRON_AT_MOST_ONCE=maybe":          "true or false",
		"MIW_CRON_RETRY_LOST=many":             "integer",
		"MIW_CRON_RETRIES=-1":                  "integer",
		"MIW_CRON_RETRY_DELAY=-5s":             "negative",
		"0 6 * * 5L x":                         "as a name",
		"0 6 * * 6#2 x":                        "as a name",
		"MIW_CRON_TIMOUT=1s":                   "no such option",
		"# name: nightly report":               "one word",
		"# name:":                              "one word",
		"# name: last":                         "has no entry",
		"# name: a\n# name: b\n@daily x":       "has no entry",
	} {
		_, errs, _ := parse("@daily first\n\n" + line + "\n")
		if len(errs) != 1 || !strings.HasPrefix(errs[0], "3: ") || !strings.Contains(errs[0], want) || strings.Contains(errs[0], "hunter2") {
			t.Errorf("%.60q: errors %q, want one about line 3 with %q and no secret", line, errs, want)
		}
	}
}

func TestNotes(t *testing.T) {
	for text, want := range map[string]string{
		"MAILTO=ops\n@daily x":                   "1: MAILTO has no effect",
		"PATH=$PATH:/opt/bin\n@daily x":          "1: as in cron, the value",
		"A=1 # one\n@daily x":                    "1: the # and the text",
		"TZ=Asia/Tokyo\n@daily x":                "2: TZ applies to the command only",
		"@daily tar cf $(date +%F).tar .":        "1: the command ends at the first %",
		`@daily echo "100% done"`:                "1: the command ends at the first %",
		`@daily grep '\\' file`:                  `1: the shell gets \\ unchanged`,
		"# Name: report\n@daily x":               "1: this is an ordinary comment",
		"# name: a\n# 0 5 * * * old\n@daily new": `3: the entry gets the name "a" from line 1`,
	} {
		entries, errs, notes := parse(text)
		if len(entries) != 1 || len(errs) != 0 || len(notes) != 1 || !strings.HasPrefix(notes[0], want) {
			t.Errorf("%q: %d entries, errors %q, notes %q; want one entry and the note %q", text, len(entries), errs, notes, want)
		}
	}
}

func TestNameOfDisabledEntry(t *testing.T) {
	entries := mustParse(t, "# name: a\n#@daily x\n# name: b\n@daily y\n# # name: c\n# @daily x\n@daily z\n# name: d\n#0 0 * * * x")
	if len(entries) != 2 || entries[0].Name != "b" || entries[1].Named {
		t.Errorf("entries = %+v, want b and an unnamed one", entries)
	}
}

// Records are stored under these names, so they must be the same in every release.
func TestDerivedNames(t *testing.T) {
	for line, want := range map[string]string{
		"0 6 * * * /usr/local/bin/backup.sh --password hunter2":      "backup.sh-252d9bba",
		"0  6\t* * *   /usr/local/bin/backup.sh --password hunter2 ": "backup.sh-252d9bba",
		"0 7 * * * /usr/local/bin/backup.sh --password hunter2":      "backup.sh-3ffe0d2b",
		"@daily $HOME/bin/report>out":                                "report-ba5aec49",
		"@daily cd /srv/app && PASS='a hunter2 b' A=1 ./sync":        "sync-9bc93bae",
		`@daily PASS=a\ hunter2 sync`:                                "job-7709fcdd",
		"@daily PASS=$(echo hunter2 x) sync":                         "job-c4cbaab2",
		"@daily (sync)":                                              "job-7fba67cd",
	} {
		if got := mustParse(t, "A=1\n@hourly other\n"+line)[1].Name; got != want {
			t.Errorf("%q is named %q, want %q", line, got, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add(sample)
	f.Add("*/5 1-3,7 * * 7 A='b c' x\\%y%z\n# name: a\n#@daily b\n")
	f.Fuzz(func(t *testing.T, text string) {
		seen := map[int]bool{}
		entries := Parse(text, fsm.MaxWorkloads, func(line int, _ string, _ ...any) { seen[line] = true }, func(int, string, ...any) {})
		for _, e := range entries {
			if err := validate(e.Definition); err != nil || e.Command == "" || seen[e.Line] {
				t.Errorf("accepted %+v: %v", e, err)
			}
			if n := len(strings.Fields(e.Expression)); n != 5 && e.Expression[0] != '@' {
				t.Errorf("%q has %d fields", e.Expression, n)
			}
			if slices.ContainsFunc(append([]string{e.Command}, e.Env...), func(s string) bool { return strings.ContainsAny(s, "\x00\n") }) {
				t.Errorf("%+v cannot be passed to a process", e)
			}
			seen[e.Line] = true
		}
		for i, line := range strings.Split(text, "\n") {
			if line = strings.TrimSpace(line); line != "" && line[0] != '#' && !strings.Contains(line, "=") && !seen[i+1] {
				t.Errorf("line %d is ignored: %q", i+1, line)
			}
		}
	})
}

func TestParse_AtMostOnce(t *testing.T) {
	var errs []string
	report := func(line int, format string, args ...any) {
		errs = append(errs, fmt.Sprint(line, ": ", fmt.Sprintf(format, args...)))
	}
	got := Parse("MIW_CRON_AT_MOST_ONCE=true\n@daily a\nMIW_CRON_RETRIES=1\n@daily b\nMIW_CRON_AT_MOST_ONCE=\n@daily c\n", 10, report, report)
	if len(got) != 2 || !got[0].AtMostOnce || got[1].AtMostOnce {
		t.Errorf("the entries are %+v", got)
	}
	if len(errs) != 1 || !strings.HasPrefix(errs[0], "4: ") || !strings.Contains(errs[0], "cannot have retries") {
		t.Errorf("the messages are %q", errs)
	}
}

func TestParse_BoundsTheCopiesOfVariables(t *testing.T) {
	var text strings.Builder
	for i := range 5000 {
		fmt.Fprintf(&text, "V%d=x\n@daily true\n", i%maxVariables)
	}
	var errs []string
	Parse(text.String(), 10_000, func(_ int, format string, _ ...any) { errs = append(errs, format) }, func(int, string, ...any) {})
	if len(errs) != 1 || !strings.Contains(errs[0], "too many assignments") {
		t.Errorf("the errors are %q", errs)
	}
}
