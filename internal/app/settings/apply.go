package settings

import (
	"cmp"
	"io"
	"time"

	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/node"
)

// Apply parses the settings into c. The logger writes to stderr.
func (b *Builder) Apply(c *service.Config, stderr io.Writer) {
	if b.applies("log-level") || b.applies("log-format") {
		c.Logger = b.logger(stderr)
	}
	n := &c.Node
	assign(b, "data-dir", &n.DataDir, b.text)
	assign(b, "moved", &n.Moved, b.boolean)
	assign(b, "supersede", &n.Supersede, b.boolean)
	assign(b, "bind", &n.Bind, b.text)
	assign(b, "advertise", &n.Advertise, b.text)
	if join := b.Values["join"].Values; len(join) > 0 { // a node that loses its addresses bootstraps a new cluster
		n.Join = join
	}
	assign(b, "bootstrap-expect", &n.BootstrapExpect, b.number)
	if b.text("bootstrap-grant-delay") != "" {
		n.BootstrapGrantDelay = cmp.Or(b.durationOrZero("bootstrap-grant-delay"), -1) // a zero field would select the default
	}
	assign(b, "cluster-name", &n.ClusterName, b.text)
	assign(b, "id", &n.ID, b.text)
	assign(b, "voters", &n.Voters, b.number)
	assign(b, "min-voters", &n.MinVoters, b.number)
	assign(b, "ephemeral", &n.Ephemeral, b.boolean)
	n.AllowOverlay = n.AllowOverlay || b.Values["ephemeral"].Origin != "default"
	assign(b, "auto-recover", &n.AutoRecover, b.durationOrZero)
	assign(b, "quorum-wait", &n.QuorumWait, b.durationOrZero)
	assign(b, "service-url", &n.ServiceURL, b.text)
	assign(b, "zone", &n.Zone, b.text)
	assign(b, "label", &n.Labels, b.labels)
	assign(b, "insecure", &n.Insecure, b.boolean)
	if b.applies("insecure") {
		c.API.Insecure = n.Insecure
	}
	b.timing(&n.Timing)
	if b.text("bootstrap-expect") == "0" {
		b.Errorf("bootstrap-expect", "is 0: it must be at least 1; omit it if --join points to an existing cluster")
	}
	if b.text("min-voters") == "0" {
		b.Errorf("min-voters", "is 0: it must be at least 1")
	}
	if b.text("reap-after") != "" {
		n.ReapAfter = b.duration("reap-after")
	}
	if b.Values["upgrade-delay"].Origin != "default" { // only an explicit delay applies to a new cluster
		n.UpgradeDelay = max(b.durationOrZero("upgrade-delay"), time.Nanosecond) // a zero field would select the default
	}
	assign(b, "health-addr", &c.HealthAddr, b.text)
	b.unreadCreds = !b.secrets(n)

	assign(b, "api", &c.API.Listen, b.text)
	assign(b, "api-token-file", &c.API.TokenFile, b.text)
	assign(b, "api-read-token-file", &c.API.ReadTokenFile, b.text)
	assign(b, "api-client-token-file", &c.API.ClientTokenFile, b.text)
	assign(b, "socket-group", &c.API.SocketGroup, b.text)
	assign(b, "socket-mode", &c.API.SocketMode, b.mode)
	assign(b, "tls-cert", &c.API.TLSCert, b.text)
	assign(b, "tls-key", &c.API.TLSKey, b.text)
	if n.TLS != nil && b.applies("tls-cert") {
		c.API.TLS, c.API.TLSCert, c.API.TLSKey = n.TLS, "", ""
	}
	assign(b, "api-max-connections", &c.MaxAPIConnections, b.number)
	assign(b, "workers", &c.NoWorkers, func(name string) bool { return !b.boolean(name) })
	assign(b, "allow-private-sources", &c.AllowPrivateSources, b.boolean)
}

// applies reports whether the setting replaces the value of its field. A default does not
// replace what an embedding program has chosen.
func (b *Builder) applies(name string) bool { return !b.embedded || b.Values[name].Origin != "default" }

func assign[T any](b *Builder, name string, field *T, parse func(name string) T) {
	if b.applies(name) {
		*field = parse(name)
	}
}

func (b *Builder) timing(t *node.Timing) {
	assign(b, "session-ttl", &t.SessionTTL, b.duration)
	assign(b, "renew-interval", &t.RenewInterval, b.duration)
	assign(b, "margin", &t.Margin, b.duration)
	assign(b, "stop-budget", &t.StopBudget, b.duration)
	assign(b, "drain-timeout", &t.DrainTimeout, b.duration)
	assign(b, "kill-timeout", &t.KillTimeout, b.duration)
	assign(b, "raft-timeout", &t.RaftTimeout, b.duration)
}
