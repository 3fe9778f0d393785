//go:build linux

package server

import (
	"fmt"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/crontab"
	"github.com/miwnode/miwnode/fsm"
)

func TestCrontab_ReportsUnknownFirstWord(t *testing.T) {
	const column = "if it is the user column"
	for text, want := range map[string]string{
		"@daily shopdeploy /bin/echo a":           "note: shopdeploy is not in PATH",
		"@daily shop-deploy\tcd / && true":        column,
		"@daily svc@example.org true":             column,
		"@daily shopdeploy:staff true":            column,
		"SHELL=/bin/bash\n@daily shopdeploy true": column,
		"@daily no-such-program":                  "note: no-such-program is not in PATH",
		"@daily nobody\n@daily nobody true":       "error: the command begins with the user name nobody",

		"@daily env true":                                      "",
		"@daily cd / && true":                                  "",
		"@daily . ./profile; true":                             "",
		"@daily : nothing":                                     "",
		"@daily for i in 1; do true; done":                     "",
		"@daily A=b true":                                      "",
		"@daily job () { true; }; job":                         "",
		"PATH=/none\n@daily echo a":                            "",
		"SHELL=/bin/cat\n@daily import this":                   "",
		"SHELL=/bin/bash\nBASH_ENV=/functions\n@daily job now": "",
	} {
		if got := crontabReports(text); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

func TestCrontab_ReportsMisplacedOptions(t *testing.T) {
	t.Setenv("MIW_CRON_RETRY_LOST", "1")
	const set = "MIW_CRON_RETRY_LOST=2\n"
	for text, want := range map[string]string{
		set + "@daily true\nMIW_CRON_RETRIES=3":               "note: an option applies only to the entries below it",
		set + "@daily MIW_CRON_RETRIES=3 true":                "note: an option has no effect as part of a command",
		"@daily true":                                         `note: "MIW_CRON_RETRY_LOST" has no effect in the node's environment`,
		set + "@daily true\nMIW_CRON_RETRIES=3\n@weekly true": "",
		set + "@daily true\nMIW_CRON_RETRY_LOST=":             "",
	} {
		if got := crontabReports(text); !strings.HasPrefix(got, want) || want == "" && got != "" {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

// crontabReports returns the errors and notes about a crontab.
func crontabReports(text string) (got string) {
	report := func(kind string) crontab.Reporter {
		return func(_ int, format string, args ...any) { got += kind + fmt.Sprintf(format, args...) }
	}
	errorf, notef := report("error: "), report("note: ")
	checkEntriesOnHost(crontab.Parse("CRON_TZ=UTC\n"+text, fsm.MaxWorkloads, errorf, notef), errorf, notef)
	return got
}
