package cli

import (
	"fmt"
	"strings"
	"testing"
)

func TestParseCommand(t *testing.T) {
	for line, want := range map[string]string{
		`./mailer --queue main`:              `["./mailer" "--queue" "main"]`,
		"\n  a\tb  c \n":                     `["a" "b" "c"]`,
		`sh -c 'echo "$MIW_KEY"; sleep 1'`:   `["sh" "-c" "echo \"$MIW_KEY\"; sleep 1"]`,
		`sh -c "echo \"$A\" \\ \x; sleep 1"`: `["sh" "-c" "echo \"$A\" \\ \\x; sleep 1"]`,
		`a\ b 'c'd"e"`:                       `["a b" "cde"]`,
		`'' ""`:                              `["" ""]`,
		`x\'y`:                               `["x'y"]`,
		"a\\\nb":                             `["ab"]`,
		`$HOME *.go ~ {a,b} #c`:              `["$HOME" "*.go" "~" "{a,b}" "#c"]`,
		``:                                   `[]`,
		"a \\\n  b \\\r\n c":                 `["a" "b" "c"]`,
		"a\n  --b c":                         `["a" "--b" "c"]`,
		"a 'b\nc'":                           `["a" "b\nc"]`,
		"a\n b":                              `error`,
		`a; b`:                               `error`,
		`a && b`:                             `error`,
		`a > b`:                              `error`,
		`a (b)`:                              `error`,
		"a `b`":                              `error`,
		`a 'b`:                               `error`,
		`a "b`:                               `error`,
		`a \`:                                `error`,
	} {
		words, _, err := ParseCommand(line)
		got := fmt.Sprintf("%q", words)
		if err != nil {
			got = "error"
		}
		if got != want {
			t.Errorf("%s: got %s (%v), want %s", line, got, err, want)
		}
	}
}

func TestCommandNotes(t *testing.T) {
	check := func(command any, note, want string) {
		t.Helper()
		if !strings.HasPrefix(note, want) || (note == "") != (want == "") || strings.HasPrefix(want, `"`) && !strings.Contains(note, "sh -c") {
			t.Errorf("%q: got the note %q, want %q", command, note, want)
		}
	}
	for line, want := range map[string]string{
		`echo $MIW_KEY ~/x`:           `"$MIW_KEY" is passed`,
		`x --key="${A}"`:              `"${A}" is passed`,
		`x -c "$(date)"`:              `"$(" is passed`,
		`~/bin/x`:                     `"~" is passed`,
		"x\u00a0-v":                   "U+00A0",
		`x “a b”`:                     "U+201C",
		`x café’s`:                    "",
		`rm *.tmp`:                    `"*" is passed`,
		`x # remark`:                  `"#" is passed`,
		"x\n --flag":                  "a line that begins with -",
		`x \ --folded`:                "a backslash and a space",
		`x '$A' \$B "\$C" "*" '~' \#`: "",
		`x a#b a~ end$ a\ b "5$"`:     "",
		`/bin/sh -c "echo $A"`:        "",
	} {
		_, note, err := ParseCommand(line)
		if err != nil {
			t.Fatal(err)
		}
		check(line, note, want)
	}
	for want, args := range map[string][]string{
		`"$MIW_KEY" is passed`: {"x", "--key=$MIW_KEY"},
		`"~" is passed`:        {"x", "~/a"},
		"":                     {"env", "A=$1", "sh", "-c", "x $MIW_KEY"},
	} {
		check(args, ArgsNote(args), want)
	}
}
