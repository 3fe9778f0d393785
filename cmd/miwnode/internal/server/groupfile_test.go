package server

import (
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

func TestGroupFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "shards.yaml")
	const text = `
group: shards
assigner: balanced
rebalance: graceful
max_moves: 3
capacity: 4.5
load: cpu
workloads:
  - key: a
    weight: 2
    run: ["sh", "-c", "exec ./shard a"]
  - key: b/1
    display_name: second
    labels: {disk: ssd}
    run: ./shard 'b 1'
`
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	cfg, err := load(t, nil, "--group", path)
	if err != nil {
		t.Fatal(err)
	}
	got := cfg.groups
	want := groupFile{
		path: path, name: "shards", assigner: "balanced", rebalance: "graceful", maxMoves: 3, capacity: 4.5, loadCPU: true,
		workloads: []groupWorkload{
			{key: "a", weight: 2, argv: []string{"sh", "-c", "exec ./shard a"}},
			{key: "b/1", displayName: "second", weight: 1, labels: map[string]string{"disk": "ssd"}, argv: []string{"./shard", "b 1"}},
		},
	}
	if !reflect.DeepEqual(got, []groupFile{want}) {
		t.Errorf("got %+v, want %+v", got, want)
	}

	var out strings.Builder
	cmd := Command(func(string) (string, bool) { return "", false }, nil, nil)
	cmd.SetArgs([]string{"--group", path, "--check-config", "--data-dir", filepath.Join(t.TempDir(), "data")})
	cmd.SetOut(&out)
	if err := cmd.Execute(); err != nil || !strings.Contains(out.String(), "valid") {
		t.Errorf("--check-config: error %v, output %q", err, out.String())
	}
}

// describe returns one line for the groups of cfg.
func describe(cfg startConfig) string {
	var parts []string
	for _, g := range cfg.groups {
		for _, w := range g.workloads {
			parts = append(parts, fmt.Sprintf("%s/%s %v %q", g.name, w.key, w.weight, w.argv))
			if len(w.labels) > 0 {
				parts = append(parts, fmt.Sprint(w.labels))
			}
		}
	}
	return strings.Join(parts, "; ")
}

const groupHead = "group: g\nworkloads:\n"

func TestGroupFile_Forms(t *testing.T) {
	t.Parallel()
	const plain, a = groupHead + "- {key: a, run: x}\n", `g/a 1 ["x"]`
	const json = `{"group":"g","workloads":[{"key":"a","run":["x"]}]}`
	for name, c := range map[string]struct{ text, want string }{
		"mark and CR LF":    {"\uFEFF" + strings.ReplaceAll(plain, "\n", "\r\n"), a},
		"UTF-16":            {"\xff\xfe" + strings.Join(strings.Split(plain, ""), "\x00") + "\x00", a},
		"documents":         {plain + "---\ngroup: h\nworkloads: [{key: b, run: y}]\n", a + `; h/b 1 ["y"]`},
		"directives":        {"%YAML 1.2 # c\n\n---\n" + plain + "...\n%YAML 1.2\n---\n", a},
		"directive in text": {groupHead + "- {key: a, run: [\"x\n%YAML 1.2\"]}", `g/a 1 ["x %YAML 1.2"]`},
		"merge key":         {groupHead + "- &d {key: a, weight: 2, run: x}\n- {key: b, <<: *d}\n", `g/a 2 ["x"]; g/b 2 ["x"]`},
		"merge list": {
			"x-a: &a {weight: 2}\nx-more:\n  b: &b {<<: *a, weight: 3, run: x}\n" + groupHead + "- {<<: [*a, *b], key: a}\n- {<<: *b, key: b}\n",
			`g/a 2 ["x"]; g/b 3 ["x"]`,
		},
		"merged labels":     {groupHead + "- {key: a, run: x, labels: {<<: {p: 1, q: 2}, q: 3, '<<': 4}}", a + "; map[<<:4 p:1 q:3]"},
		"merged numbers":    {groupHead + "- {key: a, run: x, labels: {<<: {1: a, true: a, null: a, 010: 2001-02-30}, 1: b, true: b}}", a + "; map[010:2001-02-30 1:b null:a true:b]"},
		"quoted <<":         {groupHead + "- {key: a, run: x, labels: {'<<': <<}}", a + "; map[<<:<<]"},
		"<< in JSON":        {`{"group":"g","workloads":[{"key":"a","run":"x","labels":{"<<":"v"}}]}`, a + "; map[<<:v]"},
		"anchor in a merge": {"x-r: &r x\n" + groupHead + "- {<<: &d {run: [*r]}, key: a, run: y}\n- {<<: *d, key: b}", `g/a 1 ["y"]; g/b 1 ["x"]`},
		"repeated x- key":   {"x-d: &a 2\nx-d: &b y\nx-d: &c x\n" + groupHead + "- {key: a, run: *c}", a},
		"large numbers":     {groupHead + "- {key: a, run: [123456789012345678901234567890, !!int 1.5, 2001-02-03]}", `g/a 1 ["123456789012345678901234567890" "1.5" "2001-02-03"]`},
		"alias as a key":    {groupHead + "- {key: &k a, run: x, labels: {*k : v}}", a + "; map[a:v]"},
		"scalars as text":   {groupHead + "- {key: 010, run: [true, 1e3, no, 1.10, 0x1F, 'null', !!str ~], labels: {null: 1.0}}", `g/010 1 ["true" "1e3" "no" "1.10" "0x1F" "null" "~"]; map[null:1.0]`},
		"escaped slash":     {groupHead + `- {key: a, run: ["\/x\\/", '\/', \/]}`, `g/a 1 ["/x\\/" "\\/" "\\/"]`},
		"continued line":    {groupHead + "- key: a\n  run: |\n    x -a \\\n      -b\n", `g/a 1 ["x" "-a" "-b"]`},
		"JSON escapes":      {`{"group":"g","workloads":[{"key":"a","run":["\/x","\ud83d\ude00","\uFFFD",1.10]}]}`, "g/a 1 [\"/x\" \"😀\" \"\uFFFD\" \"1.10\"]"},
		"JSON layout":       {"\t{\"group\"\n:\n\t\"g\",\"workloads\":[{\"key\":\"a\",\"run\":\"x\",\"labels\":null,\"weight\":1E0}]}", a},
		"JSON numbers":      {`{"group":"g","max_moves":3.0,"capacity":null,"stall_timeout":0.0,"workloads":[{"key":"a","run":"x","weight":null,"display_name":null}]}`, a},
		"JSON stream":       {json + "\n" + strings.Replace(json, `"g"`, `"h"`, 1), a + `; h/a 1 ["x"]`},
		"flow YAML":         {`{group: g, workloads: [{key: a, run: x},]}`, a},
	} {
		cfg, err := load(t, nil, "--group", write(t, c.text))
		if got := describe(cfg); err != nil || got != c.want {
			t.Errorf("%s: got %s, %v; want %s", name, got, err, c.want)
		}
	}
}

func TestGroupFile_Refusals(t *testing.T) {
	t.Parallel()
	laughs := "x-0: &a0 [x]\n"
	for i := range 64 {
		laughs += fmt.Sprintf("x-%d: &a%[1]d [*a%d, *a%[2]d]\n", i+1, i)
	}
	words := strings.Repeat("x, ", 20_000)
	for _, c := range []struct{ text, want string }{
		{groupHead + "- {key: a, run: [echo, !ENV FOO]}", `line 3: the tag "!ENV" is not supported`},
		{groupHead + "- {key: a, run: [!!binary eA==]}", `line 3: the tag "!!binary"`},
		{groupHead + "- {key: a, run: x, labels: !!null a}", `line 3: the tag "!!null"`},
		{groupHead + "- !include {key: a, run: x}", `line 3: the tag "!include"`},
		{groupHead + "- {key: a, run: [x, null]}", `line 3: each element of run must be a string: write "null" in quotes`},
		{groupHead + "- {key: a, run: null}", "line 3: run has no command"},
		{groupHead + `- {key: a, run: "x \0"}`, "line 3: run has a NUL"},
		{groupHead + "- key: a\n  run: |\n    echo a # b\n    echo c\n", "has several lines, but no shell is used"},
		{groupHead + "- {key: {{ name }}, run: x}", "line 3: a key must be a string"},
		{"// note\n{\"group\":\"g\"}", "a comment starts with #"},
		{groupHead + "- {key: a, run: x, stall_timeout: -1s}", `line 3: stall_timeout is "-1s": it must be at least 100ms`},
		{"x-d: &d\n  lables:\n    a: b\n" + groupHead + "- {<<: *d, key: a, run: x}", `line 2: a workload has an unknown key "lables"`},
		{groupHead + "- {<<: x}", "line 3: << must be a map"},
		{groupHead + "- {<<: {key: a}, <<: {run: x}}", `line 3: mapping key "<<" already defined at line 3`},
		{groupHead + "- {<<: {key: a, key: b}, run: x}", `line 3: mapping key "key" already defined`},
		{groupHead + "- {key: &k a, run: x, labels: {a: v, *k : w}}", `line 3: labels sets "a" twice`},
		{groupHead + "- <<:\n" + strings.Repeat("    key: a\n", 50_000), `line 5: mapping key "key" already defined at line 4`},
		{groupHead + "- {key: a, run: &r [*r]}", "line 3: the alias *r is inside"},
		{strings.Join(strings.Split(groupHead, ""), "\x00"), "save the file as UTF-8"},
		{groupHead + "- &d {key: a, run: x}\n- *d", `line 4: key "a" is already used on line 3`},
		{groupHead + "- &d {<<: *d}", "line 3: the alias *d is inside"},
		{groupHead + "- {key: caf\xe9, run: x}", "line 3 is not valid UTF-8"},
		{groupHead + "- {key: a, run: x}\n\x1a", "line 4 has a control character"},
		{"defaults: &d {run: x}\n" + groupHead + "- {<<: *d, key: a}", `must begin with "x-"`},
		{"x-weight: 2\n" + groupHead + "- {key: a, run: x}", `unknown key "x-weight"`},
		{"%YAML 2.0\n---\n" + groupHead, "incompatible YAML document"},
		{"load: memory\n" + groupHead + "- {key: a, run: x}", `line 1: load is "memory": it must be cpu`},
		{"load: [cpu]\n" + groupHead + "- {key: a, run: x}", "it must be cpu"},
		{groupHead + "- {key: a, run: x, load: cpu}", `a workload has an unknown key "load"`},
		{"max_moves: 1.5\n" + groupHead + "- {key: a, run: x}", `max_moves is "1.5"`},
		{groupHead + "- {key: a, run: x, weight: }", `weight is ""`},
		{"// a\n{\n\"group\": \"g\"}", "line 1 is a // comment"},
		{laughs, "aliases expand to more than 24 MiB"},
		{"x-r: &r [" + words + "]\n" + groupHead + strings.Repeat("- {key: a, run: *r}\n", 9999), "aliases expand to more than 24 MiB"},
		{"x-r: &r " + words + "\n" + groupHead + strings.Repeat("- {key: a, run: *r}\n", 9999), "aliases expand to more than 24 MiB"},
		{"{\"group\":\"g\",\n\"group\":\"h\",\"workloads\":[{\"key\":\"a\",\"run\":\"x\"}]}", `line 2: the file sets "group" twice`},
		{"{\n\"group\":\"\\ud800\"}", "line 2: a \\u escape is half of a surrogate pair"},
		{"{\n\t\"group\":\"g\"\n\t\"workloads\":[]}", "is not valid JSON: line 3"},
	} {
		_, err := load(t, nil, "--group", write(t, c.text))
		if err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%.100q: got %.300v, want one error with %s", c.text, err, c.want)
		}
	}
}

// The library's decoder would refuse this file for the share of its values that come from aliases.
func TestGroupFile_LargestGroupSharesDefaults(t *testing.T) {
	t.Parallel()
	var b strings.Builder
	b.WriteString("x-d: &d\n  run: x\n  labels:\n")
	for i := range fsm.MaxLabels {
		fmt.Fprintf(&b, "    l%d: v\n", i)
	}
	b.WriteString("x-keys:\n")
	for i := range fsm.MaxWorkloads {
		fmt.Fprintf(&b, "  k%d: &k%[1]d w%[1]d\n", i)
	}
	b.WriteString(groupHead)
	for i := range fsm.MaxWorkloads {
		fmt.Fprintf(&b, "- {<<: *d, key: *k%d}\n", i)
	}
	if cfg, err := load(t, nil, "--group", write(t, b.String())); err != nil || len(cfg.groups[0].workloads) != fsm.MaxWorkloads {
		t.Errorf("got %.300v, want all workloads", err)
	}
}

func TestGroupFile_RepeatsAreCounted(t *testing.T) {
	t.Parallel()
	file := func(workload string) string {
		var b strings.Builder
		for i := range 999 {
			fmt.Fprintf(&b, workload+"\n", i)
		}
		return write(t, groupHead+b.String()+"- {key: last, run: sh, weight: 0}\n")
	}
	_, err := load(t, nil, "--group", file("- {key: w%d, run: x%[1]d | y}"))
	lines := strings.Split(fmt.Sprint(err), "\n")
	if len(lines) != 6 || !strings.HasSuffix(lines[4], "(and 994 more of this kind)") || !strings.Contains(lines[5], "line 1002: weight") {
		t.Errorf("got %.2000v", err)
	}
	cfg, _ := load(t, nil, "--group", file("- {key: w%d, run: /missing/%[1]d $A}"))
	if notes := cfg.warnings(); len(notes) != 10 || strings.Count(fmt.Sprint(notes), "(and 994 more of this kind)") != 2 {
		t.Errorf("got %.2000s", fmt.Sprint(notes))
	}
}

func TestGroupFile_Limits(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	groups := func(from, to int) string {
		var b strings.Builder
		for i := from; i < to; i++ {
			fmt.Fprintf(&b, "--- {group: g%d, workloads: [{key: a, run: x}]}\n", i)
		}
		return write(t, b.String())
	}
	var ordinary strings.Builder
	for i := range fsm.MaxWorkloads {
		fmt.Fprintf(&ordinary, "  - key: tenant-%d\n    run: [./sync, --tenant, t%[1]d, --db, 'postgres://db:5432/t%[1]d']\n    weight: 2\n", i)
		ordinary.WriteString("    labels: {region: eu-west-1, tier: gold, team: billing, plan: yearly}\n")
	}
	for _, c := range []struct {
		files []string
		want  string
	}{
		{[]string{write(t, groupHead+ordinary.String())}, ""},
		{[]string{groups(0, 600), groups(600, 1000)}, ""},
		{[]string{groups(0, 600), groups(600, 1001)}, "a cluster can have at most 1000"},
		{[]string{groups(0, 1001)}, "has 1001 documents"},
		{[]string{write(t, "%TAG ! tag:example.org,2027:\n---\n"+groupHead)}, "%TAG directive"},
	} {
		var args []string
		for _, file := range c.files {
			args = append(args, "--group", file)
		}
		if _, err := load(t, nil, args...); (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("got %.300v, want %q", err, c.want)
		}
	}
}
