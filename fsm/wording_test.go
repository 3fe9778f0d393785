package fsm_test

import (
	"encoding/hex"
	"fmt"
	"go/ast"
	"go/parser"
	gotoken "go/token"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

// wordingLog is checkpointsLog at state version 12, with a cached refusal in each wording.
func wordingLog(t testing.TB) *testLog {
	l := checkpointsLog(t)
	refused := func(key, want string) {
		t.Helper()
		err := l.try(withKey(fsm.NewCommand(&fsm.DeleteGroup{Group: "none"}), key))
		if got := fmt.Sprint(err); got != want {
			t.Fatalf("key %s: got %q, want %q", key, got, want)
		}
	}
	refused("before", "not_found: no group none")
	l.done(&fsm.SetVersion{Version: 12})
	refused("before", "not_found: no group none")
	refused("after", `not_found: group "none" does not exist`)
	return l
}

func TestSnapshot_GoldenV12(t *testing.T) {
	golden(t, "snapshot/v12.golden", []byte(hex.Dump(snapshotBytes(t, reload(t, wordingLog(t).state).View()))))
}

// refusalFormats returns the format of every refusal in the source of the package.
func refusalFormats(t *testing.T) map[string]bool {
	formatArg := map[string]int{"Errorf": 1, "invalid": 1, "newRefusal": 2}
	formats := map[string]bool{}
	files, _ := filepath.Glob("*.go")
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		f, err := parser.ParseFile(gotoken.NewFileSet(), name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		for n := range ast.Preorder(f) {
			call, ok := n.(*ast.CallExpr)
			if !ok {
				continue
			}
			if fun, ok := call.Fun.(*ast.Ident); ok && formatArg[fun.Name] > 0 {
				if lit, ok := call.Args[formatArg[fun.Name]].(*ast.BasicLit); ok {
					format, _ := strconv.Unquote(lit.Value)
					formats[format] = true
				}
			}
		}
	}
	return formats
}

// The golden file may gain lines. A line that changes needs a new state version.
func TestWording_Frozen(t *testing.T) {
	formats := refusalFormats(t)
	var out []byte
	for _, format := range slices.Sorted(maps.Keys(formats)) {
		out = fmt.Appendln(out, format)
		if former, ok := fsm.FormerFormats[format]; ok {
			out = fmt.Appendln(out, "    below 12:", former)
		}
	}
	golden(t, "refusals.golden", out)
	for format, former := range fsm.FormerFormats {
		if !formats[format] {
			t.Errorf("no refusal has the format %q, so a cluster below version 12 no longer says %q", format, former)
		}
	}
}

// Every transcript runs as written, below version 12, and again in a cluster that starts at 12.
func TestWording_FollowsStateVersion(t *testing.T) {
	verb := regexp.MustCompile(`%(\\\[\d\\\])?[a-z]`)
	pattern := func(format string) *regexp.Regexp { // the code and a field's name precede the text
		return regexp.MustCompile(`(?m)^    \w+: (\w+ )?` + verb.ReplaceAllString(regexp.QuoteMeta(format), `\S+`) + `( \[token .*)?$`)
	}
	var below, at12 string
	files, _ := filepath.Glob("testdata/scenario/*.txt")
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		below += transcribe(t, string(text))
		at12 += transcribe(t, "version v=12\n"+string(text))
	}
	seen := 0
	for format, formerFormat := range fsm.FormerFormats {
		current, former := pattern(format), pattern(formerFormat)
		if line := current.FindString(below); line != "" {
			t.Errorf("a cluster below version 12 uses the new wording: %s", line)
		}
		if line := former.FindString(at12); line != "" {
			t.Errorf("a cluster at version 12 uses the former wording: %s", line)
		}
		if former.MatchString(below) && current.MatchString(at12) {
			seen++
		}
	}
	if seen < 25 {
		t.Errorf("the transcripts show only %d refusals in both wordings", seen)
	}
	for _, text := range []string{below, at12} {
		if strings.Contains(text, "%!") {
			t.Error("a format does not fit its arguments")
		}
	}
}
