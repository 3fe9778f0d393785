package access

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/miwnode/miwnode/internal/config/credential"
)

// WatchFiles follows changes of the secret, gossip key and TLS files.
func (m *Manager) WatchFiles(ctx context.Context) error {
	keys, cert := m.Cfg.Keys(), m.Cfg.Certificate()
	if keys == nil && cert == nil {
		<-ctx.Done()
		return nil
	}
	describe := func(k *credential.Keys) []any { return []any{"uses", k.Fingerprints()[0], "accepts", k.Fingerprints()} }
	pollKeys := keys.Poller(m.Log, m.Cfg.KeysName(), describe)
	pollCert := cert.Poller(m.Log, "TLS certificate", func(c *credential.Certificate) []any { return []any{"expires", c.Pair.Leaf.NotAfter} })
	if keys != nil {
		m.Log.Info(m.Cfg.KeysName()+" loaded", describe(keys.Last())...)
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
			m.Log.Warn("the reloaded file lacks the " + m.Cfg.KeysName() + " that was in use, so nodes that still use it are cut off: add a new one before you drop the old one")
		}
		lastKeys, lastCert = keys.Last(), cert.Last()
		m.reloads.Send()
		if err := m.updateKeyring(); err != nil {
			return err
		}
	}
}

// Reloaded returns a channel that is closed at the next change of the keys or the certificate.
func (m *Manager) Reloaded() <-chan struct{} { return m.reloads.Wait() }

// SecureGossip sets the keys of a gossip configuration.
func (m *Manager) SecureGossip(cfg *memberlist.Config) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if keys := m.Cfg.AcceptedKeys(); keys != nil {
		// memberlist.Create rejects an invalid SecretKey, the only cause of an error here.
		m.keyring, _ = memberlist.NewKeyring(keys, keys[0])
		if cfg.Keyring = m.keyring; cfg.Keyring == nil {
			cfg.SecretKey = keys[0]
		}
	}
}

func (m *Manager) updateKeyring() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.keyring == nil {
		return nil
	}
	return setKeys(m.keyring, m.Cfg.AcceptedKeys())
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
