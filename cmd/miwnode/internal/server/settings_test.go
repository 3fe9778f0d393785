package server

import (
	"cmp"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/app/settings"
)

// load returns the configuration that start would run with.
func load(t *testing.T, env map[string]string, args ...string) (startConfig, error) {
	t.Helper()
	var file stringFlag
	cmd := new(cobra.Command)
	addSettingFlags(cmd)
	cmd.Flags().Var(&file, "config", "")
	if err := cmd.ParseFlags(args); err != nil {
		t.Fatal(err)
	}
	s, fileErr := settings.Resolve(givenFlags(cmd), file.given, func(name string) (string, bool) {
		value, ok := env[name]
		return value, ok
	})
	cfg, err := build(s, io.Discard)
	return cfg, errors.Join(fileErr, err)
}

func write(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "f.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestSettings_Values(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		file       string
		env        map[string]string
		args       []string
		name, want string // the values of the setting, separated by |
	}{
		{file: "zone: a\n---\nworkers: false\n", name: "workers", want: "false"},
		{file: "workers: no", name: "workers", want: "false"},
		{file: "zone: no", name: "zone", want: "no"},
		{file: "x-d: &d {zone: a}\n<<: *d", name: "zone", want: "a"},
		{file: "zone: &z a\nlabel: {<<: {v: 1.10}, z: *z}", name: "label", want: "z=a|v=1.10"},
		{file: "zone: &z a\njoin: [*z, 'b, c']", name: "join", want: "a|b|c"},
		{file: "\uFEFF" + `{"zone": "a\/b", "voters": 3, "id": null}`, name: "zone", want: "a/b"},
		{args: []string{"--join", "a,b", "--join", "c"}, name: "join", want: "a|b|c"},
		{env: map[string]string{"MIW_JOIN": "a b:1,\n[::1]:2"}, name: "join", want: "a|b:1|[::1]:2"},
		{file: "session-ttl: 30s", name: "margin", want: "3s"},
		{file: "session-ttl: 30s\nmargin: 5s", name: "margin", want: "5s"},
		{args: []string{"--session-ttl", "2s"}, name: "renew-interval", want: "400ms"},
		{name: "stop-budget", want: "1s"},
		{file: "data-dir: ~/miw", env: map[string]string{"HOME": "/h"}, name: "data-dir", want: filepath.FromSlash("/h/miw")},
	} {
		cfg, err := load(t, c.env, append(c.args, "--config", write(t, cmp.Or(c.file, "{}")))...)
		if got := strings.Join(cfg.settings[c.name].Values, "|"); err != nil || got != c.want || cfg.warnings() != nil {
			t.Errorf("%+v: got %s, %v, notes %q", c, got, err, cfg.warnings())
		}
	}
	cfg, err := load(t, nil, "--reap-after", "1d", "--config", write(t, "drain-timeout: 1d12h"))
	if err != nil || cfg.Node.ReapAfter != 24*time.Hour || cfg.Node.Timing.DrainTimeout != 36*time.Hour {
		t.Errorf("days: got %v and %v, %v", cfg.Node.ReapAfter, cfg.Node.Timing.DrainTimeout, err)
	}
}

func TestSettings_GrantDelayAndSupersede(t *testing.T) {
	t.Parallel()
	file := write(t, "bootstrap-grant-delay: 20s\nsupersede: true")
	if cfg, err := load(t, nil, "--config", file); err != nil || cfg.Node.BootstrapGrantDelay != 20*time.Second || !cfg.Node.Supersede {
		t.Errorf("file: got %v and %v, %v", cfg.Node.BootstrapGrantDelay, cfg.Node.Supersede, err)
	}
	off := map[string]string{"MIW_BOOTSTRAP_GRANT_DELAY": "0s", "MIW_SUPERSEDE": "false"}
	if cfg, err := load(t, off, "--config", file); err != nil || cfg.Node.BootstrapGrantDelay >= 0 || cfg.Node.Supersede {
		t.Errorf("overridden: got %v and %v, %v", cfg.Node.BootstrapGrantDelay, cfg.Node.Supersede, err)
	}
	for _, delay := range []string{"-1s", "soon", "2h"} {
		if _, err := load(t, nil, "--bootstrap-grant-delay="+delay); err == nil || !strings.Contains(err.Error(), "--bootstrap-grant-delay") {
			t.Errorf("%s: got %v, want an error that names the flag", delay, err)
		}
	}
}

func TestSettings_AutoRecover(t *testing.T) {
	t.Parallel()
	file := write(t, "auto-recover: 45s\nephemeral: true\njoin: [app]")
	if cfg, err := load(t, nil, "--config", file); err != nil || cfg.Node.AutoRecover != 45*time.Second {
		t.Errorf("file: got %v, %v", cfg.Node.AutoRecover, err)
	}
	if cfg, err := load(t, map[string]string{"MIW_AUTO_RECOVER": "0"}, "--config", file, "--ephemeral=false"); err != nil || cfg.Node.AutoRecover != 0 {
		t.Errorf("turned off: got %v, %v", cfg.Node.AutoRecover, err)
	}
	if cfg, err := load(t, nil, "--config", file, "--bootstrap-expect=2"); err != nil || len(cfg.warnings()) > 0 {
		t.Errorf("two replicas: got the warnings %q, %v", cfg.warnings(), err)
	}
	for args, want := range map[string]string{
		"--quorum-wait=1m --ephemeral":                                 "--quorum-wait is 1m0s: it cannot be combined with --ephemeral",
		"--auto-recover=1m --join=app":                                 "--auto-recover is 1m0s: it needs --ephemeral",
		"--auto-recover=1m --ephemeral":                                "--auto-recover is 1m0s: it needs --join",
		"--auto-recover=44s --ephemeral --join=app":                    "--auto-recover is 44s: it must be at least 45s; 0 turns it off",
		"--auto-recover=1s --ephemeral --join=app":                     "it must be at least 45s",
		"--auto-recover=1m --ephemeral --join=app --drain-timeout=56s": "it must be at least --drain-timeout + --kill-timeout = 1m1s",
	} {
		if _, err := load(t, nil, strings.Fields(args)...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", args, err, want)
		}
	}
}

func TestSettings_SocketModeIsOctal(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"660", "0660", "0o660", `"0660"`} {
		if cfg, err := load(t, nil, "--config", write(t, "socket-mode: "+mode)); err != nil || cfg.API.SocketMode != 0o660 {
			t.Errorf("%s: got %o, %v", mode, cfg.API.SocketMode, err)
		}
	}
}

func TestSettings_Refusals(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"zone: a\n---\nzone: b":        `line 3: "zone" is set twice, first on line 1`,
		"zone: !ENV ZONE":              `line 1: the tag "!ENV"`,
		"join: {a: 7400}":              "line 1: join must be a list",
		"join: ' , '":                  "has no host",
		"label: {a=b: c}":              "a key must not contain =",
		"data-dir: ~/miw":              "is not set, so ~ has no meaning",
		"socket-mode: 680":             "must be an octal mode",
		"socket-mode: 0":               "must be an octal mode",
		"socket-mode: 1660":            "must be an octal mode",
		"socket-mode: 0440":            "socket-mode is 0440",
		"socket-group: no-such-group":  `socket-group is "no-such-group"`,
		"session-ttl: 30":              "with a unit",
		"session-ttl: 1s":              "it must be between 2s and 1m0s",
		"session-ttl: 30s\nmargin: 1s": "it must be at least 3s",
	} {
		if _, err := load(t, nil, "--config", write(t, text)); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%q: got %v, want one error with %s", text, err, want)
		}
	}
	_, err := load(t, nil, slices.Repeat([]string{"--label", "x"}, 100)...)
	if err == nil || strings.Count(err.Error(), "\n") != 4 || !strings.HasSuffix(err.Error(), "(and 95 more of this kind)") {
		t.Errorf("100 bad labels: %v", err)
	}
}

func TestSettings_Notes(t *testing.T) {
	t.Parallel()
	for want, args := range map[string][]string{
		`--singleton s: "$HOME" is passed as it is`: {"--singleton", "s=x $HOME"},
		`line 3: run: "$MIW_KEY" is passed`:         {"--group", write(t, groupHead+"- {key: a, run: /bin/echo $MIW_KEY ~/x}")},
		`--label sets the one label "a" to "b,c=d"`: {"--label", "a=b,c=d"},
		"variables and ~user are not expanded":      {"--data-dir", "$HOME/miw"},
		"cannot be a host name":                     {"--join", "a;b"},
		"--zone is empty and overrides":             {"--config", write(t, "zone: a"), "--zone="},
	} {
		cfg, err := load(t, nil, args...)
		if notes := strings.Join(cfg.warnings(), "\n"); err != nil || !strings.Contains(notes, want) {
			t.Errorf("%q: got %q, %v; want %s", args, notes, err, want)
		}
	}
}

func TestSettings_BlankFile(t *testing.T) {
	t.Parallel()
	fresh := "--data-dir=" + t.TempDir()
	for _, text := range []string{"", " \r\n\t\n", "\uFEFF", "\uFEFF\n \uFEFF", "\xff\xfe", "\xff\xfe\r\x00\n\x00"} {
		file := write(t, text)
		_, byFlag := load(t, nil, fresh, "--config", file)
		_, byVariable := load(t, map[string]string{"MIW_CONFIG": file}, fresh, "--bootstrap-expect=1")
		for _, err := range []error{byFlag, byVariable} {
			if want := "--config: " + file + " is empty, so this node would bootstrap a new cluster of one: restore the file, or write {} in it to run alone"; err == nil || err.Error() != want {
				t.Errorf("%q: got %v, want %s", text, err, want)
			}
		}
	}

	dataDir := func(name, text string) string {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return "--data-dir=" + dir
	}
	for name, args := range map[string][]string{
		"joins":          {"--join=a"},
		"waits for more": {"--bootstrap-expect=3"},
		"restarts":       {dataDir("node.json", `{"cluster_id": "c"}`)},
		"was restored":   {dataDir("recovery.json", "{}")},
		"comments":       {"--config", write(t, "# nothing yet\n")},
		"empty map":      {"--config", write(t, "{}")},
		"null device":    {"--config", os.DevNull},
	} {
		if _, err := load(t, map[string]string{"MIW_CONFIG": write(t, "\t\n")}, append([]string{fresh}, args...)...); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}
