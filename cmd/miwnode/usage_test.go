package main

import (
	"os"
	"strings"
	"testing"
)

// Bad input causes exit code 2 and one line with the problem, its cause and the remedy.
func TestBadInput(t *testing.T) {
	c := newCLI(t)
	for _, b := range []struct {
		args  []string
		code  int
		words []string
	}{
		{[]string{"leases", "--nope"}, 2, []string{"unknown flag", "--nope", "miwnode leases --help"}},
		{[]string{"leases", "-x"}, 2, []string{"unknown shorthand flag"}},
		{[]string{"laeses"}, 2, []string{`unknown command "laeses"`, "leases"}},
		{[]string{"cert", "co"}, 2, []string{`unknown command "co"`}},
		{[]string{"leases", "extra"}, 2, []string{`unexpected argument "extra"`}},
		{[]string{"leases", "--timeout", "soon"}, 2, []string{"--timeout", "soon", "a duration such as 10s"}},
		{[]string{"leases", "--addr", "127.0.0.1:7461"}, 2, []string{"did you mean http://127.0.0.1:7461"}},
		{[]string{"leases", "--timeout", "-1s"}, 2, []string{"--timeout", "positive"}},
		{[]string{"leases", "--limit", "many"}, 2, []string{"--limit", "many"}},
		{[]string{"leases", "--limit", "0"}, 2, []string{"--limit", `"0"`, "a positive integer"}},
		{[]string{"workers", "--limit", "-1"}, 2, []string{"--limit", `"-1"`, "a positive integer"}},
		{[]string{"worker", "stop", "w", "--etag", "0"}, 2, []string{"--etag", `"0"`, "a positive integer"}},
		{[]string{"leases", "-o", "yaml"}, 2, []string{"-o", "json"}},
		{[]string{"leases", "--addr", "ftp://x"}, 2, []string{"--addr", "http(s)"}},
		{[]string{"leases", "--api-token-file", "none"}, 2, []string{"--api-token-file", "none"}},
		{[]string{"leases"}, 69, []string{"no node answers at", "miw.sock", "no socket", "miwnode start"}},
		{[]string{"status", "--addr", "http://127.0.0.1:1"}, 69, []string{"http://127.0.0.1:1", "refused", "--addr"}},
		{[]string{"leave", "n2"}, 2, []string{`unexpected argument "n2"`, "--addr", "members remove"}},
		{[]string{"leave", "--timeout", "0s"}, 2, []string{"--timeout", "positive"}},
		{[]string{"rejoin", "n2"}, 2, []string{`unexpected argument "n2"`, "--addr"}},
		{[]string{"leave"}, 69, []string{"no node answers"}},
		{[]string{"members", "remove"}, 2, []string{"NODE is missing"}},
		{[]string{"members", "remove", ""}, 2, []string{"NODE is empty"}},
		{[]string{"members", "remove", "a", "b"}, 2, []string{`unexpected argument "b"`}},
		{[]string{"members", "rm", "a"}, 2, []string{`unexpected argument "rm"`}},
		{[]string{"drain"}, 2, []string{"INSTANCE", "missing"}},
		{[]string{"drain", ""}, 2, []string{"INSTANCE", "is empty"}},
		{[]string{"undrain", ""}, 2, []string{"INSTANCE", "is empty"}},
		{[]string{"cordon", ""}, 2, []string{"INSTANCE", "is empty"}},
		{[]string{"uncordon", ""}, 2, []string{"INSTANCE", "is empty"}},
		{[]string{"drain", " "}, 2, []string{"the instance name is empty"}},
		{[]string{"plan", "g", "--without", ""}, 2, []string{"the instance name is empty"}},
		{[]string{"plan", ""}, 2, []string{"GROUP is empty"}},
		{[]string{"move", "a", "--to", ""}, 2, []string{"--to is missing"}},
		{[]string{"pin", "a", "--to", ""}, 2, []string{"--to is missing"}},
		{[]string{"why", ""}, 2, []string{"WORKLOAD", "is empty"}},
		{[]string{"groups", ""}, 2, []string{"the argument is empty"}},
		{[]string{"cordon", "x", "--by", "\xff"}, 2, []string{"--by", "UTF-8"}},
		{[]string{"cordon", "x", "--reason", "\xff"}, 2, []string{"--reason", "UTF-8"}},
		{[]string{"pause", "x", "--by", "a\nb"}, 2, []string{"--by", "control character"}},
		{[]string{"revoke", "x", "--by", "a\x1bb"}, 2, []string{"--by", "control character"}},
		{[]string{"groups", "delete", "x", "--by", "a\x1bb"}, 2, []string{"--by", "control character"}},
		{[]string{"drain", "x", "--wait", "5s"}, 2, []string{`unexpected argument "5s"`, "use --wait=5s"}},
		{[]string{"drain", "x", "y"}, 2, []string{`unexpected argument "y"`}},
		{[]string{"drain", "x", "--wait=soon"}, 2, []string{"--wait", "soon"}},
		{[]string{"drain", "x", "--expires-in", "5"}, 2, []string{"--expires-in"}},
		{[]string{"revoke"}, 2, []string{"KEY is missing"}},
		{[]string{"revoke", ""}, 2, []string{"KEY is empty"}},
		{[]string{"revoke", "k", "--token", "abc"}, 2, []string{"--token", "abc", "an integer"}},
		{[]string{"exec", "--key", "k"}, 2, []string{"command is missing"}},
		{[]string{"exec", "--", "true"}, 2, []string{"--key", "missing"}},
		{[]string{"exec", "--key", strings.Repeat("k", 513), "--", "true"}, 2, []string{"--key", "513"}},
		{[]string{"exec", "--key", "\xff", "--", "true"}, 2, []string{"--key", "UTF-8"}},
		{[]string{"exec", "--key", "a\nb", "--", "true"}, 2, []string{"--key", "control"}},
		{[]string{"exec", "--key", "miw/x", "--", "true"}, 2, []string{"--key", "reserved"}},
		{[]string{"exec", "--key", " ", "--", "true"}, 2, []string{"--key", "blank"}},
		{[]string{"exec", "--key", "k", "--ttl", "1s", "--", "true"}, 2, []string{"--ttl", "2s"}},
		{[]string{"exec", "--key", "k", "--ttl", "10", "--", "true"}, 2, []string{"--ttl"}},
		{[]string{"exec", "--key", "k", "--wait", "-1s", "--", "true"}, 2, []string{"--wait"}},
		{[]string{"exec", "--key", "k", "--limit", "0", "--", "true"}, 2, []string{"--limit", "a positive integer"}},
		{[]string{"exec", "--key", "k", "--limit", "1001", "--", "true"}, 2, []string{"--limit", "1 and 1000"}},
		{[]string{"exec", "--key", "k", "--once", "--limit", "2", "--", "true"}, 2, []string{"--once and --limit"}},
		{[]string{"exec", "--key", "k", "--once", "--min-hold", "1m", "--", "true"}, 2, []string{"--once and --min-hold"}},
		{[]string{"exec", "--key", "k", "--once", "--wait", "0s", "--", "true"}, 69, []string{"no node answers", "no socket"}},
		{[]string{"checkpoint", "set"}, 2, []string{"not under a lease", "miwnode exec"}},
		{[]string{"checkpoint", "set", "42"}, 2, []string{`unexpected argument "42"`, "standard input"}},
		{[]string{"checkpoint", "get"}, 2, []string{"not under a lease", "get KEY"}},
		{[]string{"checkpoint", "get", ""}, 2, []string{"the argument is empty"}},
		{[]string{"checkpoint", "get", "k"}, 69, []string{"no node answers"}},
		{[]string{"checkpoint", "delete"}, 2, []string{"KEY is missing"}},
		{[]string{"exec", "--key", "k", "--", "no-such-command"}, 127, []string{"no-such-command", "not found"}},
		{[]string{"exec", "--key", "k", "--", "./no-such-command"}, 127, []string{"./no-such-command", "no such file"}},
		{[]string{"exec", "--key", "k", "--", "/etc/passwd"}, 126, []string{"/etc/passwd", "permission denied"}},
		{[]string{"exec", "--key", "k", "--", "/tmp"}, 126, []string{"/tmp", "is a directory"}},
		{[]string{"exec", "--key", "k", "--", "/etc/passwd/x"}, 126, []string{"/etc/passwd/x", "not a directory"}},
		{[]string{"exec", "--key", "k", "--wait", "0s", "--", "true"}, 69, []string{"no node answers"}},
		{[]string{"demo", "--for", "5s", "--kill-after", "6s"}, 2, []string{"--kill-after", "--for"}},
		{[]string{"completion", "tcsh"}, 2, []string{"tcsh", "bash"}},
		{[]string{"cert", "ca"}, 2, []string{"--out is missing"}},
		{[]string{"cert", "node", "--ca", "x", "--id", "a b/c", "--host", "h", "--out", "y"}, 2, []string{"--id", "white space"}},
		{[]string{"cert", "node", "--ca", "x", "--id", "n", "--out", "y"}, 2, []string{"--host is missing"}},
		{[]string{"cert", "node", "--ca", "none", "--id", "n", "--host", "h", "--out", "y"}, 1, []string{"none"}},
		{[]string{"events", "--since", "-1x"}, 2, []string{"--since"}},
		{[]string{"start", "--session-ttl", "soon"}, 2, []string{"--session-ttl", `"soon"`}},
		{[]string{"start", "--voters", "2"}, 2, []string{"--voters", "1, 3, 5 or 7"}},
		{[]string{"start", "--bootstrap-expect", "0"}, 2, []string{"--bootstrap-expect", "at least 1"}},
		{[]string{"start", "--singleton", " =true"}, 2, []string{"--singleton", "blank"}},
		{[]string{"start", "--bind", "nowhere"}, 2, []string{"--bind", "host:port"}},
		{[]string{"start", "--bind", "0.0.0.0:7400"}, 2, []string{"--bind", "--insecure"}},
		{[]string{"start", "--api", "0.0.0.0:7480"}, 2, []string{"--api", "--api-token-file", "--insecure"}},
		{[]string{"start", "--config", "none.yaml"}, 2, []string{"--config", "none.yaml"}},
		{[]string{"start", "--singleton", "nothing"}, 2, []string{"--singleton", "key=CMD"}},
		{[]string{"start", "--singleton", "a=x | y"}, 2, []string{"--singleton", "sh -c"}},
		{[]string{"start", "--singleton", "a="}, 2, []string{"--singleton", "no command"}},
		{[]string{"start", "--singleton", "miw/a=true"}, 2, []string{"--singleton", "reserved"}},
		{[]string{"start", "--tls-ca", "x"}, 2, []string{"--tls-cert", "must be set together"}},
		{[]string{"start", "--gossip-key-file", "none"}, 2, []string{"--gossip-key-file", "none"}},
		{[]string{"start", "--log-level", "loud"}, 2, []string{"--log-level", "loud"}},
		{[]string{"start", "--label", "novalue"}, 2, []string{"--label", "k=v"}},
		{[]string{"start", "--id", "a b"}, 2, []string{"--id"}},
	} {
		t.Run(strings.ToValidUTF8(strings.Join(b.args, "_"), "?"), func(t *testing.T) {
			c.in(t).run(b.args...).ends(b.code).complains(b.words...)
		})
	}
}

func TestCompletion(t *testing.T) {
	c := newCLI(t)
	for shell, word := range map[string]string{"bash": "__start_miwnode", "zsh": "#compdef miwnode", "fish": "complete -c miwnode", "powershell": "Register-ArgumentCompleter"} {
		c.run("completion", shell).ends(0).shows(word)
	}
	c.run("__complete", "un").ends(0).shows("undrain", "uncordon")
}

func TestVersion(t *testing.T) {
	newCLI(t).run("version").ends(0).shows("miwnode", "state version 17")
}

func TestKeygen(t *testing.T) {
	c := newCLI(t)
	one, two := c.run("keygen").ends(0), c.run("keygen").ends(0)
	if len(strings.TrimSpace(one.out)) != 44 || one.out == two.out {
		t.Errorf("got %q and %q, want 32 random bytes in base64", one.out, two.out)
	}
	c.run("keygen", "--out", "gossip.key").ends(0)
	st, err := os.Stat(c.path("gossip.key"))
	if err != nil {
		t.Fatal(err)
	}
	if st.Mode().Perm() != 0o600 {
		t.Errorf("mode %v, want 0600", st.Mode().Perm())
	}
	c.run("keygen", "--out", "gossip.key").ends(1).complains("gossip.key")
}
