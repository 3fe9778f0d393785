package client

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/userpath"
	"github.com/miwnode/miwnode/internal/config/duration"
	"github.com/miwnode/miwnode/internal/config/userfile"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

// Config configures a Client. Only Addrs is required.
type Config struct {
	// Addrs are nodes of one cluster. Each is the path of a unix socket, with or without the
	// prefix unix://, or an http:// or https:// URL.
	Addrs []string
	// Token is the bearer token for the API.
	Token string
	// TokenFile is a file with the token, as an alternative to Token. It is read again when a
	// node refuses the token, so the token can be rotated.
	TokenFile string
	// TLSCA is a PEM file with the CA that signed the certificates of https nodes. The default
	// is the system's roots.
	TLSCA string

	// Name identifies this process in listings. The default is PROGRAM:HOST:PID.
	Name string
	// TTL is how long the cluster keeps a session, and its leases, without a keep-alive. It
	// must be from 2s to 60s, and is refused if the node's margin leaves no time to renew a
	// lease: the TTL less the margin must exceed the keep-alive interval (a fifth of the TTL,
	// at most 2s) plus the time to stop (an eighth, at most 1s). Twice the margin is always
	// enough. The default is 10s.
	TTL time.Duration
	// DrainTimeout is the time from Lease.Draining to the cancellation of the lease's context,
	// when the lease is requested back or Join stops. By default there is none.
	DrainTimeout time.Duration
	// Timeout limits each request to a node, apart from the wait for a key. The default is 5s.
	// A value above 24s has the effect of 24s.
	Timeout time.Duration
	// DisableWatch saves the connection of each session's watch, for a proxy that allows few.
	// Grants, moves and revocations then arrive with the next keep-alive, within 2s.
	DisableWatch bool

	// Retry is called when a request fails for a reason that may pass, such as an unreachable
	// node or a lost quorum. If it returns false, the call fails with ErrUnavailable. By
	// default, calls retry until their context is done. Keep-alives are always retried.
	Retry func(err error) bool
	// Logger receives failovers, lost sessions and failed workloads. By default nothing is
	// logged. Its handler runs on a separate goroutine, and records are dropped if it blocks
	// or fails.
	Logger *slog.Logger
}

// FromEnv returns the configuration that the miwnode command would use. It reads MIW_ADDR, or
// else finds the socket in MIW_DATA_DIR, and reads MIW_API_TOKEN_FILE, MIW_TLS_CA,
// MIW_TIMEOUT and MIW_WATCH. Unlike the command, it accepts several addresses, separated by commas.
func FromEnv() (Config, error) {
	var errs []error
	path := func(name, value string) string {
		expanded, _, err := userfile.ExpandHome(value, os.LookupEnv)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s is %q: %w", name, value, err))
		}
		return expanded
	}
	cfg := Config{
		TokenFile: path("MIW_API_TOKEN_FILE", os.Getenv("MIW_API_TOKEN_FILE")),
		TLSCA:     path("MIW_TLS_CA", os.Getenv("MIW_TLS_CA")),
	}
	addrs := []string{os.Getenv("MIW_ADDR")}
	if _, err := os.Stat(filepath.Dir(strings.TrimPrefix(addrs[0], "unix://"))); err != nil || strings.Contains(filepath.Base(addrs[0]), ",") {
		addrs = strings.Split(addrs[0], ",") // unless the comma is in the name of the socket's directory
	}
	for _, addr := range addrs {
		if addr = strings.TrimSpace(addr); addr != "" {
			cfg.Addrs = append(cfg.Addrs, path("MIW_ADDR", strings.Replace(addr, "unix://~", "~", 1)))
		}
	}
	if cfg.Addrs == nil {
		dir := path("MIW_DATA_DIR", cmp.Or(os.Getenv("MIW_DATA_DIR"), "miw-data"))
		cfg.Addrs = []string{filepath.Join(userpath.Resolve(dir), "miw.sock")}
	}
	if text := os.Getenv("MIW_TIMEOUT"); text != "" {
		var err error
		if cfg.Timeout, err = duration.Parse(text); err == nil && cfg.Timeout <= 0 {
			err = errors.New("it must be positive")
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("MIW_TIMEOUT is %q: %w", text, err))
		}
	}
	var err error
	cfg.DisableWatch, err = apiclient.WatchDisabled(os.Getenv(apiclient.WatchVariable))
	return cfg, errors.Join(append(errs, err)...)
}

const (
	minTTL = 2 * time.Second
	maxTTL = time.Minute
)

// withDefaults validates cfg and fills in its defaults.
func (cfg Config) withDefaults() (Config, error) {
	cfg.TTL = cmp.Or(cfg.TTL, 10*time.Second)
	cfg.Timeout = cmp.Or(cfg.Timeout, 5*time.Second)
	cfg.Logger = asynclog.Wrap(cfg.Logger)
	if cfg.Name == "" {
		host, _ := os.Hostname()
		program, _ := os.Executable()
		cfg.Name = fmt.Sprintf("%.32s:%.64s:%d", filepath.Base(program), cmp.Or(host, "localhost"), os.Getpid())
	}
	switch {
	case len(cfg.Addrs) == 0:
		return cfg, errors.New("Config.Addrs is empty: give a unix socket's path or an http(s) URL, or use FromEnv")
	case cfg.Token != "" && cfg.TokenFile != "":
		return cfg, errors.New("Config.Token and Config.TokenFile are both set: give one")
	case strings.ContainsFunc(cfg.Token, func(r rune) bool { return r <= ' ' || r > '~' }):
		return cfg, errors.New("Config.Token must be printable ASCII without blanks or line breaks")
	case cfg.TTL < minTTL || cfg.TTL > maxTTL:
		return cfg, fmt.Errorf("Config.TTL is %v: it must be between %v and %v", cfg.TTL, minTTL, maxTTL)
	case cfg.Timeout < 0:
		return cfg, fmt.Errorf("Config.Timeout is %v: it must not be negative", cfg.Timeout)
	case cfg.DrainTimeout < 0:
		return cfg, fmt.Errorf("Config.DrainTimeout is %v: it must not be negative", cfg.DrainTimeout)
	}
	return cfg, nil
}
