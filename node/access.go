package node

import (
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/config/credential"
	"github.com/miwnode/miwnode/internal/platform/loopback"
	"github.com/miwnode/miwnode/internal/platform/sockowner"
	"github.com/miwnode/miwnode/transport"
)

// whyAnyUser explains why peers are not restricted to the node's user and how to restrict
// them, or returns "" if they are.
func (c Config) whyAnyUser() string {
	const useKeys = "use a secret (--secret-file)"
	host, _ := splitAddr(cmp.Or(c.Advertise, c.Bind))
	switch {
	case c.Insecure:
		return "remove --insecure, or " + useKeys
	case !loopback.IsHost(host):
		return "the advertised address is not loopback, so " + useKeys
	case !sockowner.Supported || c.Network != transport.OS():
		return "the user of a peer can be checked on Linux sockets only, so " + useKeys
	case !c.SameUser:
		return "set --api off or --api-token-file (in Go, node.Config.SameUser), or " + useKeys
	}
	return ""
}

// sameUserOnly reports whether SameUser is in effect.
func (c Config) sameUserOnly() bool { return c.whyAnyUser() == "" }

// accessWarnings reports problems with access to the cluster.
func (n *Node) accessWarnings() []string {
	return append(n.openPortWarnings(), n.credentialWarnings()...)
}

// openPortWarnings describes how a process without credentials could join the cluster.
func (n *Node) openPortWarnings() []string {
	// Access to a custom network is up to the program that provides it.
	if n.cfg.TLS != nil || n.cfg.Secret != nil || n.cfg.Network != transport.OS() && !n.cfg.SameUser {
		return nil
	}
	if why := n.cfg.whyAnyUser(); why != "" {
		return []string{"the cluster port is unauthenticated: anyone who can reach it, other local users included, can join and run workers; " + why}
	}
	var open []string
	for id, m := range n.members.gossiped() {
		if m.State == "alive" && !m.Meta.SameUser {
			open = append(open, id)
		}
	}
	if len(open) == 0 {
		return nil
	}
	slices.Sort(open)
	return []string{"other local users can reach the cluster through " + strings.Join(open, ", ") +
		": run every node on this version with --api off or --api-token-file (in Go, node.Config.SameUser)"}
}

// wrongSecretMemory is how long a refusal counts. A node without a leader dials
// its peers every few seconds.
const wrongSecretMemory = 6 * time.Second

// credentials passes reloaded keys on to gossip and the guard.
type credentials struct {
	changes syncutil.Broadcast
	refusal atomic.Pointer[secretRefusal]            // the latest
	apiCert atomic.Pointer[func() *x509.Certificate] // see SetAPICertificate

	mu      sync.Mutex
	keyring *memberlist.Keyring // nil until gossip starts
}

type secretRefusal struct {
	err error
	at  time.Time
}

// keys returns the source of the secret or the gossip keys, or nil.
func (c Config) keys() *credential.Reloader[credential.Keys] {
	type reloader = credential.Reloader[credential.Keys]
	return cmp.Or((*reloader)(c.Secret), (*reloader)(c.GossipKeys))
}

// keysName returns the name that messages use for the result of keys.
func (c Config) keysName() string {
	if c.Secret != nil {
		return "secret"
	}
	return "gossip key"
}

// certificate returns the source of the TLS files, or nil.
func (c Config) certificate() *credential.Reloader[credential.Certificate] {
	return (*credential.Reloader[credential.Certificate])(c.TLS)
}

// gossipKeys returns the accepted gossip keys, the primary one first.
func (c Config) gossipKeys() [][]byte {
	if keys := c.keys().Last(); keys != nil {
		return keys.Gossip
	}
	if len(c.GossipKey) == 0 {
		return nil
	}
	return [][]byte{c.GossipKey}
}

// secureGossip sets the keys of a gossip configuration.
func (n *Node) secureGossip(cfg *memberlist.Config) {
	n.creds.mu.Lock()
	defer n.creds.mu.Unlock()
	if keys := n.cfg.gossipKeys(); keys != nil {
		// memberlist.Create rejects an invalid SecretKey, the only cause of an error here.
		n.creds.keyring, _ = memberlist.NewKeyring(keys, keys[0])
		if cfg.Keyring = n.creds.keyring; cfg.Keyring == nil {
			cfg.SecretKey = keys[0]
		}
	}
}

// setKeys makes ring hold exactly keys, the first as its primary key.
func setKeys(ring *memberlist.Keyring, keys [][]byte) (err error) {
	for _, key := range keys {
		err = errors.Join(err, ring.AddKey(key))
	}
	// RemoveKey shifts the slice that readers are using, unless it removes the last
	// key. So move the keys that stay to the front first.
	if err = errors.Join(err, ring.UseKey(keys[0])); err == nil && !slices.EqualFunc(ring.GetKeys()[:len(keys)], keys, bytes.Equal) {
		for _, key := range slices.Backward(keys) {
			err = errors.Join(err, ring.UseKey(key))
		}
	}
	for all := ring.GetKeys(); err == nil && len(all) > len(keys); all = ring.GetKeys() {
		err = ring.RemoveKey(all[len(all)-1])
	}
	return err
}

// watchCredentials follows changes of the secret, gossip key and TLS files.
func (n *Node) watchCredentials(ctx context.Context) error {
	keys, cert := n.cfg.keys(), n.cfg.certificate()
	if keys == nil && cert == nil {
		<-ctx.Done()
		return nil
	}
	describe := func(k *credential.Keys) []any { return []any{"uses", k.Fingerprints()[0], "accepts", k.Fingerprints()} }
	pollKeys := keys.Poller(n.log, n.cfg.keysName(), describe)
	pollCert := cert.Poller(n.log, "TLS certificate", func(c *credential.Certificate) []any { return []any{"expires", c.Pair.Leaf.NotAfter} })
	if keys != nil {
		n.log.Info(n.cfg.keysName()+" loaded", describe(keys.Last())...)
	}
	var lastKeys *credential.Keys
	var lastCert *credential.Certificate
	newKeys, newCert := keys.Changed(), cert.Changed()
	tick := time.NewTicker(credential.ReloadInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-newKeys:
		case <-newCert:
		case <-ctx.Done():
			return nil
		}
		newKeys, newCert = keys.Changed(), cert.Changed()
		pollKeys()
		pollCert()
		if keys.Last() == lastKeys && cert.Last() == lastCert {
			continue
		}
		if lastKeys != nil && !keys.Last().HasGossip(lastKeys.Gossip[0]) {
			n.log.Warn("the reloaded file lacks the " + n.cfg.keysName() + " that was in use, so nodes that still use it are cut off: add a new one before you drop the old one")
		}
		lastKeys, lastCert = keys.Last(), cert.Last()
		n.creds.changes.Send()
		if err := n.updateKeyring(); err != nil {
			return err
		}
	}
}

func (n *Node) updateKeyring() error {
	n.creds.mu.Lock()
	defer n.creds.mu.Unlock()
	if n.creds.keyring == nil {
		return nil
	}
	return setKeys(n.creds.keyring, n.cfg.gossipKeys())
}

// noteWrongSecret records that a node that this one dialed has a different secret. Incoming
// connections do not count, because anyone can open one.
func (n *Node) noteWrongSecret(e *transport.RefusedError) {
	if e.Refusal == transport.RefusedSecret && e.PeerAddr != "" {
		n.creds.refusal.Store(&secretRefusal{fmt.Errorf("wrong secret for %s: %s", e.PeerAddr, e.Reason), time.Now()})
	}
}

// wrongSecret returns an error if a node that this one dialed recently has another
// secret. That node may belong to a cluster, so this one must not bootstrap.
func (n *Node) wrongSecret() error {
	if r := n.creds.refusal.Load(); r != nil && time.Since(r.at) < wrongSecretMemory {
		return r.err
	}
	return nil
}

// credentialWarnings reports failed reloads, and a peer with another secret.
func (n *Node) credentialWarnings() (all []string) {
	if err := n.cfg.keys().Err(); err != nil {
		all = append(all, fmt.Sprintf("cannot reload the %s, so the previous one is in use and a restart would fail: %v", n.cfg.keysName(), err))
	}
	if err := n.cfg.certificate().Err(); err != nil {
		all = append(all, fmt.Sprintf("cannot reload the TLS certificate, so the previous one is in use and a restart would fail: %v", err))
	}
	if err := n.wrongSecret(); err != nil {
		all = append(all, err.Error())
	}
	return all
}

var (
	descKey    = prometheus.NewDesc("miw_key_info", "One series per accepted secret or gossip key: 1 for the one in use, 0 for the others.", []string{"fingerprint"}, nil)
	descExpiry = prometheus.NewDesc(credential.ExpiryMetric, credential.ExpiryHelp, []string{"certificate"}, nil)
	descReload = prometheus.NewDesc("miw_credentials_reload_failed", "1 while the secret, gossip key or TLS files are invalid and the previous ones are in use.", nil, nil)
)

// collectCredentials collects the state of the keys and certificates.
func (n *Node) collectCredentials(out scrape) {
	keys, cert := n.cfg.keys(), n.cfg.certificate()
	if k := keys.Last(); k != nil {
		for i, fingerprint := range k.Fingerprints() {
			out.gauge(descKey, boolToFloat(i == 0), fingerprint)
		}
	}
	if c := cert.Last(); c != nil {
		out.gauge(descExpiry, float64(c.Pair.Leaf.NotAfter.Unix()), "node")
		out.gauge(descExpiry, float64(c.IssuerNotAfter.Unix()), "issuer")
	}
	out.gauge(descReload, boolToFloat(keys.Err() != nil || cert.Err() != nil))
}
