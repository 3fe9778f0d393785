package access

import (
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/transport"
)

// Manager tracks the keys and certificates of a node. It is safe for concurrent use.
type Manager struct {
	*core.Core
	discovery *discovery.Members

	reloads syncutil.Broadcast
	refusal atomic.Pointer[secretRefusal]            // the latest
	apiCert atomic.Pointer[func() *x509.Certificate] // see SetAPICertificate

	mu      sync.Mutex
	keyring *memberlist.Keyring // nil until gossip starts
}

// New returns a Manager. The caller runs WatchFiles and WatchExpiry.
func New(c *core.Core, members *discovery.Members) *Manager {
	return &Manager{Core: c, discovery: members}
}

// Warnings reports problems with access to the cluster.
func (m *Manager) Warnings() []string {
	return append(m.openPortWarnings(), m.credentialWarnings()...)
}

// openPortWarnings describes how a process without credentials could join the cluster.
func (m *Manager) openPortWarnings() []string {
	hasCredentials := m.Cfg.TLS != nil || m.Cfg.Secret != nil
	// Access to a custom network is up to the program that provides it.
	if hasCredentials || m.Cfg.Network != transport.OS() {
		return nil
	}
	if why := m.Cfg.WhyAnyUser(); why != "" {
		return []string{"the cluster port is unauthenticated: anyone who can reach it, other local users included, can join and run workers; " + why}
	}
	var open []string
	for id, peer := range m.discovery.Gossiped() {
		if peer.State == "alive" && !peer.Meta.SameUser {
			open = append(open, id)
		}
	}
	if len(open) == 0 {
		return nil
	}
	slices.Sort(open)
	return []string{"other local users can reach the cluster through " + strings.Join(open, ", ") +
		": run every node on this version, and without --insecure"}
}

// wrongSecretMemory is how long a refusal counts. A node without a leader dials
// its peers every few seconds.
const wrongSecretMemory = 6 * time.Second

type secretRefusal struct {
	err error
	at  time.Time
}

// NoteWrongSecret records that a node that this one dialed has a different secret. Incoming
// connections do not count, because anyone can open one.
func (m *Manager) NoteWrongSecret(e *transport.RefusedError) {
	if e.Refusal == transport.RefusedSecret && e.PeerAddr != "" {
		m.refusal.Store(&secretRefusal{fmt.Errorf("wrong secret for %s: %s", e.PeerAddr, e.Reason), time.Now()})
	}
}

// WrongSecret returns an error if a node that this one dialed recently has another
// secret. That node may belong to a cluster, so this one must not bootstrap.
func (m *Manager) WrongSecret() error {
	if r := m.refusal.Load(); r != nil && time.Since(r.at) < wrongSecretMemory {
		return r.err
	}
	return nil
}

// credentialWarnings reports failed reloads, and a peer with another secret.
func (m *Manager) credentialWarnings() (all []string) {
	if err := m.Cfg.Keys().Err(); err != nil {
		all = append(all, fmt.Sprintf("cannot reload the %s, so the previous one is in use and a restart would fail: %v", m.Cfg.KeysName(), err))
	}
	if err := m.Cfg.Certificate().Err(); err != nil {
		all = append(all, fmt.Sprintf("cannot reload the TLS certificate, so the previous one is in use and a restart would fail: %v", err))
	}
	if err := m.WrongSecret(); err != nil {
		all = append(all, err.Error())
	}
	return all
}
