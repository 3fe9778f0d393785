package miwnode

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/app/service"
)

// setEnv replaces the MIW_* variables with assignments that are separated by spaces.
func setEnv(t *testing.T, assignments string) {
	for _, v := range os.Environ() {
		if name, _, _ := strings.Cut(v, "="); strings.HasPrefix(name, "MIW_") {
			t.Setenv(name, "") // restores it
			os.Unsetenv(name)
		}
	}
	t.Cleanup(func() { removedSecret.Store("") })
	for _, v := range strings.Fields(assignments) {
		name, value, _ := strings.Cut(v, "=")
		t.Setenv(name, value)
	}
}

func TestFromEnv_KeepsTheSecretForARetry(t *testing.T) {
	setEnv(t, "MIW_SECRET=AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=")
	for call := range 2 {
		cfg, _, err := configureWith([]func(*Config){FromEnv()})
		if err != nil || cfg.Node.Secret == nil || os.Getenv("MIW_SECRET") != "" {
			t.Errorf("call %d: secret %v, error %v, variable %q", call, cfg.Node.Secret, err, os.Getenv("MIW_SECRET"))
		}
	}
}

func TestFromEnv_OverridesOnlyWhatIsSet(t *testing.T) {
	file := filepath.Join(t.TempDir(), "miw.yaml")
	if err := os.WriteFile(file, []byte("zone: file\nvoters: 3\nworkers: no"), 0o600); err != nil {
		t.Fatal(err)
	}
	setEnv(t, "MIW_CONFIG="+file+" MIW_ZONE=env MIW_ID=env MIW_SESSION_TTL=30s MIW_BIND=:7400 MIW_JOIN= MIW_SECRET="+strings.Repeat("0123456789abcdef", 4))
	logger := slog.New(slog.DiscardHandler)
	cfg, warnings, err := configureWith([]func(*Config){
		func(c *Config) {
			c.Node.Zone, c.Node.BootstrapExpect, c.Node.Join, c.Node.Timing.KillTimeout, c.Logger = "code", 3, []string{"app"}, time.Minute, logger
		},
		FromEnv(),
		func(c *Config) { c.Node.ID = "code" },
	})
	if err != nil || warnings != nil {
		t.Fatal(err, warnings)
	}
	n, timing := cfg.Node, cfg.Node.Timing.WithDefaults()
	if n.Zone != "env" || n.ID != "code" || n.Voters != 3 || n.BootstrapExpect != 3 || !slices.Equal(n.Join, []string{"app"}) || n.Secret == nil || !cfg.NoWorkers ||
		timing.Margin != 3*time.Second || timing.KillTimeout != time.Minute || n.Logger.Handler() != slog.DiscardHandler {
		t.Errorf("got %+v", cfg)
	}
	if _, set := os.LookupEnv("MIW_SECRET"); set {
		t.Error("child processes would inherit MIW_SECRET")
	}
}

func TestConfig_SecretFile(t *testing.T) {
	secret, file := strings.Repeat("0123456789abcdef", 4), filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(file, []byte(secret+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	flag := func(path string) func(*Config) { return func(c *Config) { c.SecretFile = path } }
	for name, c := range map[string]struct {
		env     string
		options []func(*Config)
		ok      bool
	}{
		"alone":                  {"", []func(*Config){flag(file)}, true},
		"as a default":           {"", []func(*Config){flag(file), FromEnv()}, true},
		"overridden":             {"MIW_SECRET=" + secret, []func(*Config){flag("missing"), FromEnv()}, true},
		"overriding":             {"MIW_SECRET_FILE=" + file, []func(*Config){FromEnv(), flag("missing")}, false},
		"a flag that is not set": {"MIW_SECRET_FILE=" + file, []func(*Config){FromEnv(), flag("")}, true},
	} {
		t.Run(name, func(t *testing.T) {
			setEnv(t, c.env)
			if cfg, _, err := configureWith(c.options); (err == nil) != c.ok || (cfg.Node.Secret != nil) != c.ok {
				t.Errorf("got the secret %v and the error %v", cfg.Node.Secret, err)
			}
		})
	}
}

func TestFromEnv_ValuesFromEnvFiles(t *testing.T) {
	t.Chdir(t.TempDir())
	volume, secret := t.TempDir(), strings.Repeat("0123456789abcdef", 4)
	for _, c := range []struct{ name, value, refusal, warning, join string }{
		{name: "MIW_DATA_DIR", value: volume},
		{name: "MIW_DATA_DIR", value: volume + "#1"},
		{name: "MIW_DATA_DIR", value: `"` + volume + `"`, warning: "outside the intended volume"},
		{name: "MIW_DATA_DIR", value: "'" + volume + "' # the volume", warning: "including the quotes"},
		{name: "MIW_DATA_DIR", value: volume + "\t# the volume", warning: "including the text after #"},
		{name: "MIW_DATA_DIR", value: volume + "\r", warning: "including the white space"},
		{name: "MIW_ZONE", value: `"a"`, warning: "including the quotes"},
		{name: "MIW_SECRET", value: `"` + secret + `"`, refusal: "has a quote"},
		{name: "MIW_SECRET", value: secret + " # rotated", refusal: "MIW_SECRET: "},
		{name: "MIW_JOIN", value: "127.0.0.2 # not localhost\n127.0.0.3", warning: "which is ignored", join: "127.0.0.2,127.0.0.3"},
		{name: "MIW_JOIN", value: " # localhost", warning: "cannot be a host name", join: "#,localhost"}, // without addresses it would bootstrap
	} {
		t.Run(c.name, func(t *testing.T) {
			setEnv(t, "")
			t.Setenv(c.name, c.value)
			cfg, warnings, err := configureWith([]func(*Config){FromEnv()})
			logged := strings.Join(warnings, "\n")
			if c.refusal != "" {
				if err == nil || !strings.Contains(err.Error(), c.refusal) {
					t.Errorf("%q: got %v, want an error with %q", c.value, err, c.refusal)
				}
			} else if err != nil || !strings.Contains(logged, c.warning) || c.warning == "" && logged != "" ||
				strings.Join(cfg.Node.Join, ",") != c.join || c.name == "MIW_DATA_DIR" && cfg.Node.DataDir != c.value {
				t.Errorf("%q: got %v, the warnings %q, Join %q and DataDir %q", c.value, err, logged, cfg.Node.Join, cfg.Node.DataDir)
			}
		})
	}
}

func TestFromEnv_Defaults(t *testing.T) {
	for env, bind := range map[string]string{"": "127.0.0.1:0", "MIW_JOIN=127.0.0.1:7401": "", "MIW_BIND=127.0.0.1:7401": "127.0.0.1:7401"} {
		setEnv(t, env)
		cfg, _, err := configureWith([]func(*Config){FromEnv()})
		if err != nil || cfg.Node.Bind != bind || cfg.ServesTCP() || cfg.API.Socket != filepath.Join("miw-data", "miw.sock") {
			t.Errorf("%q: got %+v, %v", env, cfg, err)
		}
	}
	setEnv(t, "MIW_BOOTSTRAP_EXPECT=3 MIW_API=127.0.0.1:7480 MIW_INSECURE=true")
	if _, warnings, err := configureWith([]func(*Config){FromEnv()}); err != nil || len(warnings) != 1 || !strings.HasPrefix(warnings[0], "MIW_BOOTSTRAP_EXPECT is 3 without MIW_JOIN") {
		t.Errorf("got %q, %v", warnings, err)
	}
}

func TestNew_RefusesBadSettings(t *testing.T) {
	for _, c := range []struct {
		env  string
		code func(*Config)
		want string
	}{
		{env: "MIW_SESSION_TTL=30", want: `MIW_SESSION_TTL is "30": it must be a duration with a unit`},
		{env: "MIW_VOTERS=4", want: "MIW_VOTERS is 4: it must be 1, 3, 5 or 7"},
		{env: "MIW_BIND=:7400", want: `MIW_BIND is ":7400", not loopback: set MIW_SECRET_FILE`},
		{env: "MIW_DATA_DIR=", want: "MIW_DATA_DIR is empty"},
		{env: "MIW_HEALTH_ADDR=7481", want: `MIW_HEALTH_ADDR is "7481": it must be host:port`},
		{env: "MIW_CONFIG=missing.yaml", want: "MIW_CONFIG: "},
		{env: "MIW_SINGLETON=a=b", want: "MIW_SINGLETON is set, but only miwnode start runs commands"},
		{env: "MIW_GROUP=g.yaml", want: "MIW_GROUP is set, but only miwnode start runs commands"},
		{env: "MIW_API=127.0.0.1:7480", want: `MIW_API is "127.0.0.1:7480", where anyone who can connect controls the cluster: set MIW_API_TOKEN_FILE, or MIW_INSECURE`},
		{env: "MIW_API=:7480", want: `MIW_API is ":7480", not loopback`},
		{code: func(c *Config) { c.API.Listen = "127.0.0.1:0" }, want: `Listen is "127.0.0.1:0", where anyone who can connect controls the cluster: set TokenFile, or Insecure`},
		{code: func(c *Config) { c.Node.Voters = 4 }, want: "Voters is 4"},
		{code: func(c *Config) { c.Node.Bind = ":7400" }, want: `Bind is ":7400", not loopback: set SecretFile`},
		{code: func(c *Config) { c.Node.Bind, c.SecretFile = ":7400", "missing" }, want: "SecretFile: "},
	} {
		setEnv(t, c.env)
		options := []func(*Config){FromEnv()}
		if c.code != nil {
			options = append(options, c.code)
		}
		if _, _, err := configureWith(options); err == nil || !strings.HasPrefix(err.Error(), c.want) || strings.Contains(err.Error(), "\n") || strings.Contains(err.Error(), "--") {
			t.Errorf("%s: got %v, want one error that starts with %s", c.env, err, c.want)
		}
	}
}

func TestFromEnv_BlankFile(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.WriteFile("miw.yaml", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	setEnv(t, "MIW_CONFIG=miw.yaml")
	if _, _, err := configureWith([]func(*Config){FromEnv()}); err == nil || !strings.HasPrefix(err.Error(), "MIW_CONFIG: miw.yaml is empty") {
		t.Errorf("alone: got %v", err)
	}
	if _, _, err := configureWith([]func(*Config){FromEnv(), func(c *Config) { c.Node.Join = []string{"127.0.0.1:7401"} }}); err != nil {
		t.Errorf("with peers from the program: %v", err)
	}
}

func TestFromEnv_MisspeltVariable(t *testing.T) {
	t.Chdir(t.TempDir())
	setEnv(t, "MIW_JOINS=a")
	want := `unknown variable "MIW_JOINS" resembles MIW_JOIN, without which this node would bootstrap a new cluster of one: rename it to MIW_JOIN, or unset it to run alone`
	if _, _, err := configureWith([]func(*Config){FromEnv()}); err == nil || err.Error() != want {
		t.Errorf("alone: got %v", err)
	}
	_, warnings, err := configureWith([]func(*Config){FromEnv(), func(c *Config) { c.Node.Join = []string{"127.0.0.1:7401"} }})
	if err != nil || !slices.Equal(warnings, []string{`unknown variable "MIW_JOINS" is ignored, did you mean MIW_JOIN?`}) {
		t.Errorf("with Join: got %q, %v", warnings, err)
	}
	if _, warnings, err := configureWith(nil); err != nil || len(warnings) > 0 {
		t.Errorf("without FromEnv: got %q, %v", warnings, err)
	}
}

func TestFromEnv_NeedsToKnowItsPeersOnKubernetes(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("KUBERNETES_SERVICE_HOST", "10.96.0.1")
	if _, _, err := configureWith([]func(*Config){FromEnv()}); err == nil || !strings.Contains(err.Error(), "MIW_BOOTSTRAP_EXPECT=1") {
		t.Errorf("got %v", err)
	}
	alone := func(c *Config) { c.Node.BootstrapExpect = 1 }
	for _, options := range [][]func(*Config){nil, {alone, FromEnv()}, {FromEnv(), alone}} {
		if _, _, err := configureWith(options); err != nil {
			t.Error(err)
		}
	}
}

func configureWith(options []func(*Config)) (service.Config, []string, error) {
	c, err := applyOptions(options)
	if err != nil {
		return service.Config{}, nil, err
	}
	return configure(c)
}
