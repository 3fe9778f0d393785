package cmdutil

import (
	"fmt"
	"testing"
)

func TestSplitWords(t *testing.T) {
	for line, want := range map[string]string{
		`./mailer --queue main`:              `["./mailer" "--queue" "main"]`,
		"  a\tb\n c  ":                       `["a" "b" "c"]`,
		`sh -c 'echo "$MIW_KEY"; sleep 1'`:   `["sh" "-c" "echo \"$MIW_KEY\"; sleep 1"]`,
		`sh -c "echo \"$A\" \\ \x; sleep 1"`: `["sh" "-c" "echo \"$A\" \\ \\x; sleep 1"]`,
		`a\ b 'c'd"e"`:                       `["a b" "cde"]`,
		`'' ""`:                              `["" ""]`,
		`x\'y`:                               `["x'y"]`,
		"a\\\nb":                             `["ab"]`,
		`$HOME *.go ~ {a,b} #c`:              `["$HOME" "*.go" "~" "{a,b}" "#c"]`,
		``:                                   `[]`,
		`a; b`:                               `error`,
		`a && b`:                             `error`,
		`a > b`:                              `error`,
		`a (b)`:                              `error`,
		"a `b`":                              `error`,
		`a 'b`:                               `error`,
		`a "b`:                               `error`,
		`a \`:                                `error`,
	} {
		words, err := SplitWords(line)
		got := fmt.Sprintf("%q", words)
		if err != nil {
			got = "error"
		}
		if got != want {
			t.Errorf("%s: got %s (%v), want %s", line, got, err, want)
		}
	}
}
