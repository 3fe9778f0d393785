package main

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// Each file has the shape that costs the most memory in one step of the parser.
func TestProcess_SmallNodeSurvivesAnyGroupFile(t *testing.T) {
	const head, entries, size = "group: g\nworkloads:\n", 249_000, 8<<20 - 100
	repeat := func(n int, format string) string {
		var b strings.Builder
		for i := range n {
			fmt.Fprintf(&b, format, i)
		}
		return b.String()
	}
	c := newCLI(t).with("GOGC=100")
	c.write("group.yaml", head+"- {key: a, run: sleep 3600}")
	n := c.startNode("n1", "--bind=127.0.0.1:0", "--group=group.yaml", "--session-ttl=60s")
	const memory = 256 << 20
	if err := unix.Prlimit(n.cmd.Process.Pid, unix.RLIMIT_DATA, &unix.Rlimit{Cur: memory, Max: memory}, nil); err != nil {
		t.Fatal(err)
	}
	for i, file := range []struct{ text, want string }{
		{head + repeat(400_000, "  - key: t%d\n    run: sleep 9\n"), "larger than 8 MiB"},
		{"[" + strings.Repeat("a,", size/2) + "]", "more than 250000 keys"},
		{repeat(entries, "k%014d: v%013[1]d\n"), "unknown key"},
		{repeat(entries/3, "&a%020d k%[1]d: &b%020[1]d v\n"), "unknown key"},
		{"{" + repeat(entries, "k%028d,") + "}", "unknown key"},
		{strings.Repeat("--- a\n", entries), "249000 documents"},
		{"x-d: &d {" + repeat(1000, "k%d,") + "}\n" + head + strings.Repeat("- <<: *d\n", 1000), "more than 250000 keys"},
		{head + "- key: a\n  run: " + strings.Repeat("a ", size/2), "more than 1000000 words"},
		{head + "- run: a" + strings.Repeat("*", size), "has no key"},
		{head + `- run: "` + strings.Repeat(`\/`, size/2) + `"`, "more than 250000 keys"},
	} {
		before := len(n.text())
		c.write("group.yaml", file.text)
		n.signal(syscall.SIGHUP)
		eventually(t, fmt.Sprint("the reload of file ", i), func() bool { return strings.Contains(n.text()[before:], "reload finished") })
		if logged := n.text()[before:]; !strings.Contains(logged, file.want) {
			t.Errorf("file %d: want %q in %.1000s", i, file.want, logged)
		}
	}
	n.commandLine.run("groups", "g").ends(0).shows("active")
}
