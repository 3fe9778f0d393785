package service

import (
	"cmp"
	"log/slog"
	"path/filepath"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/base/userpath"
	"github.com/miwnode/miwnode/node"
)

// Config configures a Service. miwnode.Config documents the fields.
type Config struct {
	Node                node.Config
	API                 api.ServerConfig
	MaxAPIConnections   int
	HealthAddr          string
	NoWorkers           bool
	AllowPrivateSources bool
	NotifySystemd       bool
	Logger              *slog.Logger
}

// WithDefaults returns c with the fields that follow from others.
func (c Config) WithDefaults() Config {
	c.Node.Logger, c.API.Logger = c.Logger, c.Logger
	c.API.Socket = cmp.Or(userpath.Resolve(c.API.Socket), filepath.Join(userpath.Resolve(c.Node.DataDir), api.SocketName))
	if c.HealthAddr == "off" {
		c.HealthAddr = ""
	}
	return c
}

// ServesTCP reports whether the API has a TCP listener.
func (c Config) ServesTCP() bool { return cmp.Or(c.API.Listen, "off") != "off" }

// HasTokenFile reports whether any role has a token file, so that TCP clients need a token.
func (c Config) HasTokenFile() bool {
	return cmp.Or(c.API.TokenFile, c.API.ReadTokenFile, c.API.ClientTokenFile) != ""
}
