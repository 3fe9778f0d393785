package main

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
)

// All errors in a file are reported at once, with line numbers.
func TestGroupFile_ReportsAllErrors(t *testing.T) {
	c := newCLI(t)
	path := c.write("bad.yaml", `group: a/b
assigner: best
rebalance: soon
max_moves: none
capacity: -1
wieght: 2
workloads:
  - key: ""
    run: [x]
  - key: a
    weight: 0
    run: [x]
  - key: b
  - run: ["x"]
  - key: c
    run: []
  - key: d
    run: "sh -c 'x"
  - key: e
    run: x | y
  - key: f
    run: {a: b}
  - key: g
    weight: .nan
    cmd: x
    run: x
  - key: a
    run: x
  - just text
  - key: h
    labels: {"": x}
    run: x
  - key: i
    key: j
    run: x
`)
	r := c.run("start", "--group", path, "--check-config").ends(2)
	for _, want := range []string{
		"line 1: group must not contain a slash",
		`line 2: assigner is "best": it must be sticky, balanced or primary`,
		`line 3: rebalance is "soon": it must be immediate or graceful`,
		`line 4: max_moves is "none"`,
		`line 5: capacity is "-1"`,
		`line 6: the file has an unknown key "wieght"`,
		"line 8: workload must not be empty",
		`line 11: weight is "0"`,
		"line 13: a workload has no run",
		"line 14: a workload has no key",
		"line 16: run has no command",
		"line 18: run:",
		"line 20: run:",
		"line 22: run must be a list of arguments or a command line",
		`line 24: weight is ".nan"`,
		`line 25: a workload has an unknown key "cmd"`,
		`line 27: key "a" is already used on line 10`,
		"line 29: a workload must be a map",
		"line 30: workload h: label key",
		`line 34: a workload sets "key" twice`,
	} {
		if !strings.Contains(r.errOut, "--group "+path+" "+want) {
			t.Errorf("no %q in\n%s", want, r.errOut)
		}
	}
	if n := strings.Count(r.errOut, "\n"); n != 20 {
		t.Errorf("%d lines, want 20:\n%s", n, r.errOut)
	}
}

func TestGroupFile_FileLevelErrors(t *testing.T) {
	c := newCLI(t)
	good := c.write("good.yaml", "group: g\nworkloads: [{key: a, run: x}]\n")
	var many strings.Builder
	for i := range 10001 {
		fmt.Fprintf(&many, "  - {key: w%d, run: x}\n", i)
	}
	for _, b := range []struct {
		name  string
		args  []string
		words []string
	}{
		{"no file", []string{c.path("none.yaml")}, []string{"none.yaml", "no such file"}},
		{"empty", []string{c.write("empty.yaml", "")}, []string{"empty.yaml", "is empty"}},
		{"a list", []string{c.write("list.yaml", "- a")}, []string{"line 1", "the file must be a map"}},
		{"not valid YAML", []string{c.write("tabs.yaml", "a:\n\t- b")}, []string{"tabs.yaml", "not valid YAML"}},
		{"no group", []string{c.write("nogroup.yaml", "workloads: [{key: a, run: x}]")}, []string{"group is missing"}},
		{"no workloads", []string{c.write("noworkloads.yaml", "group: g")}, []string{"workloads is missing"}},
		{"none in the list", []string{c.write("none.list.yaml", "group: g\nworkloads: []")}, []string{"line 2", "non-empty list"}},
		{"the product's own", []string{c.write("miw.yaml", "group: miw\nworkloads: [{key: a, run: x}]")}, []string{"line 1", "miw"}},
		{"the workers'", []string{c.write("workers.yaml", "group: workers\nworkloads: [{key: a, run: x}]")}, []string{"line 1", `must not be "workers"`}},
		{"10001", []string{c.write("many.yaml", "group: g\nworkloads:\n"+many.String())}, []string{"10001", "at most 10000"}},
		{"twice", []string{good, good}, []string{`defines the group "g" in both`, "good.yaml"}},
	} {
		t.Run(b.name, func(t *testing.T) {
			args := []string{"start", "--check-config"}
			for _, path := range b.args {
				args = append(args, "--group", path)
			}
			c.in(t).run(args...).ends(2).complains(append(b.words, "--group")...)
		})
	}
	// The setting also works in the environment and in a config file.
	c.with("MIW_GROUP="+good).run("start", "--check-config").ends(0)
	config := c.write("miw.conf", "group: ["+filepath.Base(good)+"]")
	c.run("start", "--config", config, "--check-config").ends(0)
}
