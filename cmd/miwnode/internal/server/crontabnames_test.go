//go:build linux

package server

import (
	"regexp"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/internal/app/settings"
)

// jobName is the name that tenants gives its first unnamed entry.
const jobName = "true-e41b68d9"

// tenants expands words to a crontab: a word with = is a variable, #NAME names the next entry, in
// which * stands for jobName, and any other word is an entry for that tenant.
func tenants(words string) string {
	text := "CRON_TZ=UTC\n"
	for word := range strings.FieldsSeq(words) {
		if name, ok := strings.CutPrefix(word, "#"); ok {
			text += "# name: " + strings.Replace(name, "*", jobName, 1) + "\n"
		} else if strings.Contains(word, "=") {
			text += word + "\n"
		} else {
			text += "TENANT=" + word + "\n@daily true\n"
		}
	}
	return text
}

func TestCrontab_RepeatedEntriesNeedNames(t *testing.T) {
	t.Parallel()
	// A | separates files. Each case has the comments that the error must show, as FILE:LINE:NAME.
	for words, want := range map[string]string{
		"a":               "",
		"#x a #y b c":     "",
		"#* a #*-2 b":     "",
		"a #*-2 b":        "",
		"a b c":           "0:3:* 0:5:*-2 0:7:*-3",
		"a a":             "0:3:* 0:5:*-2",
		"a | b":           "0:3:* 1:3:*-2",
		"#* a b":          "0:6:*-2",
		"a #*-2 b c":      "0:3:* 0:8:*-3",
		"a b c d e f g h": "0:3:* 0:5:*-2 0:7:*-3 0:9:*-4 0:11:*-5 0:13:*-6 0:15:*-7 0:17:*-8",
	} {
		first, second, _ := strings.Cut(words, "|")
		paths := []string{write(t, tenants(first)), write(t, tenants(second))}
		b := settings.NewBuilder(settings.Values{"crontab": {Values: paths}})
		readCrontabs(b, nil, false)
		var got []string
		for _, err := range b.Errs.List {
			text := strings.NewReplacer(paths[0], "0", paths[1], "1", jobName, "*").Replace(err.Error())
			got = append(got, regexp.MustCompile(`^ (.) line (\d+): .* # name: `).ReplaceAllString(text, "$1:$2:"))
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got %v, want %q", words, b.Err(), want)
		}
	}
}
