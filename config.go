package miwnode

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"sync/atomic"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/internal/app/settings"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/usercode"
	"github.com/miwnode/miwnode/node"
)

// Config configures an [App]. The options of [New] change it, in order.
type Config struct {
	// Node configures the node. [FromEnv] sets it from the environment, including the cluster's
	// secret. These are its common fields:
	//
	//   - DataDir is the data directory, "miw-data" by default.
	//   - Bind is the host:port for the traffic between replicas.
	//   - Join lists the hosts, or host:port addresses, at which to look for the other replicas.
	//   - BootstrapExpect is the number of replicas that form a new cluster together.
	//   - ServiceURL is where the other replicas reach this one's HTTP server, for [App.Route].
	//   - Timing.SessionTTL is how long the leases of an unreachable replica last, 10 s by default.
	//
	// A node without Bind, Advertise, Join and peers to wait for listens on a free loopback port.
	Node node.Config
	// SecretFile, if set, names a file with the cluster's secret, as "miwnode keygen" writes it.
	// It replaces Node.Secret. Changes to the file take effect within seconds.
	SecretFile string
	// API configures the listeners of the admin API. Socket defaults to miw.sock in the data
	// directory, where the CLI looks for it. TCP is off unless Listen is set, which also
	// requires a token file or Insecure. Changes to token files take effect within seconds.
	API api.ServerConfig
	// MaxAPIConnections limits the connections of each of those listeners. The default is 4096.
	MaxAPIConnections int
	// HealthAddr, if set, is a host:port that serves the routes of [App.ProbeHandler].
	HealthAddr string
	// NoWorkers keeps workers from running on this replica, even those that it declares.
	NoWorkers bool
	// AllowPrivateSources lets the runtimes of [App.AddRuntime] fetch code from URLs with
	// private addresses.
	AllowPrivateSources bool
	// NotifySystemd makes [App.Run] report the node's readiness to systemd, for a unit with
	// Type=notify. Leave it unset if the program reports its own. [App.Main] always reports.
	NotifySystemd bool
	// Logger receives the log of the node, the API and all work. It replaces Node.Logger and
	// API.Logger. The default is Node.Logger, or else [slog.Default].
	Logger *slog.Logger
	// Around, if set, wraps every run of every kind, as a middleware wraps a request. It must call run
	// once and wait for it. Its own result is that of the run.
	//
	// It may pass another context to run, and the cancellation of ctx applies to that one too. run returns
	// when the goroutines of Lease.Go have, and returns a panic as an error.
	Around func(ctx context.Context, info RunInfo, run func(context.Context) error) error
	// Route is the configuration with which each [Router.Route] and [App.Route] starts.
	Route RouteConfig

	env *settings.Builder // set by FromEnv
}

// FromEnv returns an option that applies the MIW_* variables of "miwnode start", and the
// file that MIW_CONFIG names. Only the variables that are set change the [Config], so
// earlier options supply defaults and later ones override the environment.
//
// MIW_LOG_LEVEL or MIW_LOG_FORMAT selects a logger that writes to standard error.
// MIW_SINGLETON, MIW_GROUP and MIW_CRONTAB declare commands, which an App does not run, so
// [New] refuses them. The option removes MIW_SECRET from the environment, so that no child
// process inherits it, and remembers it for later calls.
//
// New logs a warning for an unknown MIW_* variable. It fails if the name resembles MIW_JOIN,
// MIW_BOOTSTRAP_EXPECT, MIW_CONFIG or MIW_DATA_DIR, and the node would bootstrap a cluster
// of one without that setting. On Kubernetes, a new node needs MIW_JOIN or MIW_BOOTSTRAP_EXPECT.
func FromEnv() func(*Config) {
	return func(c *Config) {
		env, applied := settings.NewEmbeddedBuilder(lookupEnv), c.service()
		env.Apply(&applied, os.Stderr)
		if applied.Node.Secret != c.Node.Secret {
			c.SecretFile = "" // the environment overrides it
		}
		*c = Config{
			Node: applied.Node, API: applied.API, MaxAPIConnections: applied.MaxAPIConnections, HealthAddr: applied.HealthAddr,
			NoWorkers: applied.NoWorkers, AllowPrivateSources: applied.AllowPrivateSources, NotifySystemd: applied.NotifySystemd,
			Logger: applied.Logger, SecretFile: c.SecretFile, Around: c.Around, Route: c.Route, env: env,
		}
	}
}

// removedSecret is the last value of MIW_SECRET, which FromEnv has removed from the environment.
var removedSecret atomic.Value

// lookupEnv is os.LookupEnv, except that it still finds a removed secret. Otherwise a program
// that retries New would create a node without one.
func lookupEnv(name string) (string, bool) {
	value, set := os.LookupEnv(name)
	if name != settings.SecretVariable {
		return value, set
	}
	if set {
		removedSecret.Store(value)
	}
	value, set = removedSecret.Load().(string)
	return value, set
}

func (c Config) service() service.Config {
	return service.Config{
		Node: c.Node, API: c.API, MaxAPIConnections: c.MaxAPIConnections, HealthAddr: c.HealthAddr,
		NoWorkers: c.NoWorkers, AllowPrivateSources: c.AllowPrivateSources, NotifySystemd: c.NotifySystemd, Logger: c.Logger,
	}
}

func applyOptions(options []func(*Config)) (Config, error) {
	c := Config{Node: node.Config{DataDir: settings.DefaultDataDir}}
	err := usercode.Apply(&c, options)
	return c, err
}

// configure applies the defaults to c, and reports all errors at once.
func configure(c Config) (cfg service.Config, warnings []string, err error) {
	c.Logger = asynclog.Wrap(cmp.Or(c.Logger, c.Node.Logger, slog.Default()))
	if n := c.Node; n.Bind == "" && n.Advertise == "" && len(n.Join) == 0 && n.BootstrapExpect <= 1 {
		c.Node.Bind = "127.0.0.1:0" // the default port would admit one such program per machine
	}
	var environ []string
	if c.env != nil {
		environ = os.Environ()
	} else {
		c.env = settings.NewEmbeddedBuilder(func(string) (string, bool) { return "", false })
	}
	if c.SecretFile != "" {
		c.Node.Secret = c.env.LoadSecretFile(c.SecretFile)
	}
	cfg = c.service().WithDefaults()
	c.env.Validate(cfg)
	warnings, err = settings.CheckVariables(environ, cfg.Node, settings.ConfigPath(nil, lookupEnv), errors.Join(c.env.Err(), settings.CheckPod(environ, cfg.Node)))
	return cfg, append(warnings, c.env.Warnings(cfg)...), err
}
