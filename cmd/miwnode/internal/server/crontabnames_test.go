//go:build linux

package server

import (
	"cmp"
	"fmt"
	"os"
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

func TestCrontab_NameStaysWithItsEntry(t *testing.T) {
	t.Parallel()
	const needsNew = "a new name"
	// Each case is a series of reloads. A | separates files, and a ! marks a reload that is refused.
	for series, advice := range map[string]string{
		"a b c -> !b c":                         `"# name: *-2"`,
		"a b c -> !a c":                         `"# name: *-3"`,
		"a b -> !b -> !b -> a b":                `"# name: *-2"`,
		"a b -> !b a":                           `"# name: *"`,
		"a -> !z a":                             needsNew,
		"a a b -> !a b":                         `"# name: *-3"`,
		"a b -> !P=1 b":                         `"# name: *-2"`,
		"K=1 a K=2 b -> !K=3 b":                 `"# name: *-2"`,
		"a CRON_TZ=CET a -> !CRON_TZ=CET a":     `"# name: *-2"`,
		"a b -> !#first a b":                    `"# name: *-2"`,
		"a #second b -> !b":                     `"# name: second"`,
		"a | b -> ! | b":                        `"# name: *-2"`,
		"a | b -> !a z | b":                     needsNew,
		"a b c -> a b -> !a b d":                needsNew,
		"a b -> a -> !b":                        `"# name: *-2"`,
		"a b ->  -> !b":                         `"# name: *-2"`,
		"a b -> #* a #*-2 b -> #*-2 b -> !b":    `"# name: *-2"`,
		"a -> a b -> P=1 a -> !P=1 a z -> a b":  needsNew,
		"a -> z -> P=1 z ->  -> y":              "",
		"a b -> a b c -> a b -> a b c ->  -> a": "",
		"P=1 a b -> P=2 a b -> a b -> a x":      "",
		"K=1 a K=2 b -> K=3 a K=4 b":            "",
		"a b -> P=1 a b c":                      "",
		"a a -> a":                              "",
		"a b | c -> a | b c":                    "",
		"a b c -> #*-2 b #*-3 c":                "",
		"a b c -> a #*-2 b c":                   "",
		"a b -> #x a #y b -> #y b":              "",
		"a b c -> a b -> a b #new d":            "",
	} {
		r := reloader{positional: positionalNames{}}
		paths := []string{write(t, ""), write(t, "")}
		for step := range strings.SplitSeq(series, " -> ") {
			step, refused := strings.CutPrefix(step, "!")
			first, second, _ := strings.Cut(step, "|")
			if err := cmp.Or(os.WriteFile(paths[0], []byte(tenants(first)), 0o600), os.WriteFile(paths[1], []byte(tenants(second)), 0o600)); err != nil {
				t.Fatal(err)
			}
			b := settings.NewBuilder(settings.Values{"crontab": {Values: paths}})
			files := readCrontabs(b, r.crontabs)
			r.positional.check(b, r.crontabs, files)
			if !refused {
				r.useCrontabs(files)
			}
			if err := b.Err(); refused != (err != nil) || refused && !strings.Contains(err.Error(), strings.Replace(advice, "*", jobName, 1)) {
				t.Errorf("%s: at %q got %v, want %s", series, step, err, advice)
			}
		}
	}
}

// The entries of a pipe are not read again, and come with the names that they have.
func TestCrontab_RepeatsAfterPipeKeepTheirNames(t *testing.T) {
	t.Parallel()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	fmt.Fprint(w, tenants("a b"))
	w.Close()
	b := settings.NewBuilder(settings.Values{"crontab": {Values: []string{fmt.Sprintf("/dev/fd/%d", r.Fd()), write(t, tenants("c"))}}})
	files := readCrontabs(b, readCrontabs(b, nil))
	if got := files[1].entries[0].Name; b.Err() != nil || got != jobName+"-3" {
		t.Errorf("got the name %s, %v", got, b.Err())
	}
}
