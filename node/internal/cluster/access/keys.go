// Package access reloads the keys and certificates of the cluster port, and warns about them.
package access

import (
	"bytes"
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

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/config/credential"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/transport"
)

// Keys is the part of a node that this package owns.
type Keys struct {
	*core.Core
	Discovery *discovery.Members

	Creds credentials
}

// AccessWarnings reports problems with access to the cluster.
func (n *Keys) AccessWarnings() []string {
	return append(n.openPortWarnings(), n.credentialWarnings()...)
}

// openPortWarnings describes how a process without credentials could join the cluster.
func (n *Keys) openPortWarnings() []string {
	// Access to a custom network is up to the program that provides it.
	if n.Cfg.TLS != nil || n.Cfg.Secret != nil || n.Cfg.Network != transport.OS() && !n.Cfg.SameUser {
		return nil
	}
	if why := n.Cfg.WhyAnyUser(); why != "" {
		return []string{"the cluster port is unauthenticated: anyone who can reach it, other local users included, can join and run workers; " + why}
	}
	var open []string
	for id, m := range n.Discovery.Gossiped() {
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
	Changes syncutil.Broadcast
	refusal atomic.Pointer[secretRefusal]            // the latest
	apiCert atomic.Pointer[func() *x509.Certificate] // see SetAPICertificate

	mu      sync.Mutex
	keyring *memberlist.Keyring // nil until gossip starts
}

type secretRefusal struct {
	err error
	at  time.Time
}

// SecureGossip sets the keys of a gossip configuration.
func (n *Keys) SecureGossip(cfg *memberlist.Config) {
	n.Creds.mu.Lock()
	defer n.Creds.mu.Unlock()
	if keys := n.Cfg.AcceptedKeys(); keys != nil {
		// memberlist.Create rejects an invalid SecretKey, the only cause of an error here.
		n.Creds.keyring, _ = memberlist.NewKeyring(keys, keys[0])
		if cfg.Keyring = n.Creds.keyring; cfg.Keyring == nil {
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

// WatchCredentials follows changes of the secret, gossip key and TLS files.
func (n *Keys) WatchCredentials(ctx context.Context) error {
	keys, cert := n.Cfg.Keys(), n.Cfg.Certificate()
	if keys == nil && cert == nil {
		<-ctx.Done()
		return nil
	}
	describe := func(k *credential.Keys) []any { return []any{"uses", k.Fingerprints()[0], "accepts", k.Fingerprints()} }
	pollKeys := keys.Poller(n.Log, n.Cfg.KeysName(), describe)
	pollCert := cert.Poller(n.Log, "TLS certificate", func(c *credential.Certificate) []any { return []any{"expires", c.Pair.Leaf.NotAfter} })
	if keys != nil {
		n.Log.Info(n.Cfg.KeysName()+" loaded", describe(keys.Last())...)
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
			n.Log.Warn("the reloaded file lacks the " + n.Cfg.KeysName() + " that was in use, so nodes that still use it are cut off: add a new one before you drop the old one")
		}
		lastKeys, lastCert = keys.Last(), cert.Last()
		n.Creds.Changes.Send()
		if err := n.updateKeyring(); err != nil {
			return err
		}
	}
}

func (n *Keys) updateKeyring() error {
	n.Creds.mu.Lock()
	defer n.Creds.mu.Unlock()
	if n.Creds.keyring == nil {
		return nil
	}
	return setKeys(n.Creds.keyring, n.Cfg.AcceptedKeys())
}

// NoteWrongSecret records that a node that this one dialed has a different secret. Incoming
// connections do not count, because anyone can open one.
func (n *Keys) NoteWrongSecret(e *transport.RefusedError) {
	if e.Refusal == transport.RefusedSecret && e.PeerAddr != "" {
		n.Creds.refusal.Store(&secretRefusal{fmt.Errorf("wrong secret for %s: %s", e.PeerAddr, e.Reason), time.Now()})
	}
}

// WrongSecret returns an error if a node that this one dialed recently has another
// secret. That node may belong to a cluster, so this one must not bootstrap.
func (n *Keys) WrongSecret() error {
	if r := n.Creds.refusal.Load(); r != nil && time.Since(r.at) < wrongSecretMemory {
		return r.err
	}
	return nil
}

// credentialWarnings reports failed reloads, and a peer with another secret.
func (n *Keys) credentialWarnings() (all []string) {
	if err := n.Cfg.Keys().Err(); err != nil {
		all = append(all, fmt.Sprintf("cannot reload the %s, so the previous one is in use and a restart would fail: %v", n.Cfg.KeysName(), err))
	}
	if err := n.Cfg.Certificate().Err(); err != nil {
		all = append(all, fmt.Sprintf("cannot reload the TLS certificate, so the previous one is in use and a restart would fail: %v", err))
	}
	if err := n.WrongSecret(); err != nil {
		all = append(all, err.Error())
	}
	return all
}
