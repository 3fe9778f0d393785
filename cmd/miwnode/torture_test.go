package main

import (
	"strings"
	"testing"
)

// Invalid flags are rejected before anything starts.
func TestTorture_BadInput(t *testing.T) {
	c := newCLI(t)
	c.write("full", "")
	for _, b := range []struct {
		args  []string
		code  int
		words []string
	}{
		{[]string{"torture", "--nemesis", "flood"}, 2, []string{"--nemesis", `"flood"`, "partition"}},
		{[]string{"torture", "--nodes", "1"}, 2, []string{"--nodes", "1"}},
		{[]string{"torture", "--nodes", "99"}, 2, []string{"--nodes", "99"}},
		{[]string{"torture", "--keys", "-1"}, 2, []string{"--keys is -1", "0 to 10000"}},
		{[]string{"torture", "--keys", "10001"}, 2, []string{"--keys is 10001", "0 to 10000"}},
		{[]string{"torture", "--for", "1s"}, 2, []string{"--for", "1s"}},
		{[]string{"torture", "--ttl", "1s"}, 2, []string{"--ttl", "1s"}},
		{[]string{"torture", "--network", "wifi"}, 2, []string{"--network", `"wifi"`, "loopback"}},
		{[]string{"torture", "--seed", "-1"}, 2, []string{"--seed", "-1"}},
		{[]string{"torture", "--binary", "./none"}, 2, []string{"--binary", "./none"}},
		{[]string{"torture", "--report", c.dir, "--binary", "/bin/true"}, 2, []string{"--report", "not empty"}},
		{[]string{"torture", "--check", "none"}, 1, []string{"no report in none"}},
		{[]string{"torture", "--check", "none", "--seed", "1"}, 2, []string{"--check", "--seed"}},
		{[]string{"torture", "extra"}, 2, []string{"extra"}},
	} {
		t.Run(strings.Join(b.args, "_"), func(t *testing.T) {
			c.in(t).run(b.args...).ends(b.code).complains(b.words...)
		})
	}
}
