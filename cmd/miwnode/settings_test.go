package main

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
)

func TestSettings_CredentialIsNeverCleared(t *testing.T) {
	c := newCLI(t)
	for _, name := range []string{"api-token-file", "api-read-token-file", "api-client-token-file", "gossip-key-file", "tls-ca", "tls-cert", "tls-key"} {
		t.Run(name, func(t *testing.T) {
			c := c.in(t)
			env, flag := "MIW_"+strings.ToUpper(strings.ReplaceAll(name, "-", "_")), "--"+name
			c.write("miw.yaml", name+": secret\n")
			c.with(env+"=").run("start", "--print-config", "--config=miw.yaml").ends(2).complains(env+" is empty", "miw.yaml: "+name)
			c.run("start", "--print-config", "--config=miw.yaml", flag+"=").ends(2).complains(flag+" is empty", "miw.yaml")
			c.with(env+"=secret").run("start", "--print-config", flag+"=").ends(2).complains(flag+" is empty", env)
			c.run("start", "--print-config", flag+"=secret", flag+"=").ends(2).complains(flag + " is empty")

			c.with(env+"=").run("start", "--print-config").ends(0)
			c.with(env+"=").run("start", "--print-config", "--config=miw.yaml", flag+"=other").ends(0).shows(name + `: "other"`)
		})
	}
}

func TestSettings_ReplacedConfigFile(t *testing.T) {
	c := newCLI(t)
	c.write("secure.yaml", "api: off\n")
	c.write("zone.yaml", "zone: a\n")
	c.run("start", "--check-config", "--config=secure.yaml", "--config=zone.yaml").ends(2).complains("secure.yaml", "api", "not merged")
	c.with("MIW_CONFIG=secure.yaml").run("start", "--check-config", "--config=zone.yaml").ends(2).complains("not merged")
	c.run("start", "--check-config", "--config=zone.yaml", "--config=secure.yaml").ends(0)
	c.run("start", "--print-config", "--config=secure.yaml", "--config=").ends(0).shows(`api: "off"`)
}

func TestSettings_YAMLDocuments(t *testing.T) {
	for flag, doc := range map[string]string{
		"--config": "zone: a\napi: off\n",
		"--group":  "group: g\nworkloads: [{key: a, run: sh}]\n",
	} {
		t.Run(flag, func(t *testing.T) {
			c := newCLI(t)
			check := func(text string) result { return c.run("start", "--check-config", flag, c.write("f.yaml", text)) }
			check(doc+"---\nbogus: token\n").ends(2).says("line 4", `"bogus"`)
			check(doc+"---\n---\n"+doc).ends(2).says("line 1", "line 5")
			check(doc + "...\napi-token-file: token\n").ends(2).complains("not valid YAML")
			check("a:\n\tb: c\n").ends(2).complains("line 2 is indented with a tab")
			check("a:\u00a0b\n" + doc).ends(2).complains("line 1 has a no-break space")
			check("```yaml\n" + doc).ends(2).complains("line 1 is a Markdown fence")
			check("---\n" + doc + "---\n# the end\n").ends(0)
			check("---\n# a header\n---\n" + doc + "...\n").ends(0)
		})
	}
}

func TestSettings_OversizedGroupFile(t *testing.T) {
	c := newCLI(t)
	c.write("g.yaml", "group: g\nworkloads: ["+strings.Repeat("{},", 10_001)+"]\n")
	c.run("start", "--check-config", "--group=g.yaml").ends(2).complains("workloads has 10001 entries")
}

func TestSettings_OversizedCrontabs(t *testing.T) {
	c := newCLI(t)
	for name, count := range map[string]int{"a": 6000, "b": 4000, "c": 1} {
		var text strings.Builder
		for i := range count {
			fmt.Fprintf(&text, "@daily true %s %d\n", name, i)
		}
		c.write(name, text.String())
	}
	c.run("start", "--check-config", "--crontab=a", "--crontab=b").ends(0)
	c.run("start", "--check-config", "--crontab=a", "--crontab=b", "--crontab=c").ends(2).complains("at most 10000 schedules")
}

func TestSettings_MisspeltVariable(t *testing.T) {
	c := newCLI(t)
	typo := c.with("MIW_JOINS=127.0.0.1:1")
	const refusal, warning = `"MIW_JOINS" resembles MIW_JOIN`, "is ignored, did you mean MIW_JOIN?"
	typo.run("start", "--data-dir", "a", "--check-config").ends(2).complains(refusal)
	typo.run("start", "--data-dir", "a", "--api", "off", "--bind", "127.0.0.1:0").ends(2).complains(refusal)
	typo.run("start", "--data-dir", "a", "--check-config", "--join", "127.0.0.1:1").ends(0).shows(warning)

	n := c.startNode("a", "--bind", "127.0.0.1:0")
	n.signal(syscall.SIGTERM)
	n.ends(0)
	typo.startNode("a", "--bind", "127.0.0.1:0").says(warning)
}
