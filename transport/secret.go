package transport

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"sync/atomic"

	"github.com/miwnode/miwnode/internal/config/credential"
)

// Secret is a value that all nodes of a cluster share instead of a CA, certificates and a
// gossip key. Anyone who has it can act as any node.
//
// Its text has one secret per line, each of at least 32 printable ASCII characters; `miwnode
// keygen` creates one. The first is used and all are accepted. Blank lines and lines that
// begin with # are ignored. Several nodes may use the same Secret value.
type Secret credential.Reloader[credential.Keys]

// LoadSecret reads a secret file. A running node reloads it every second and keeps the previous secrets while the file is missing or invalid.
func LoadSecret(path string) (*Secret, error) {
	r, err := loadKeys(path, credential.ParseSecrets)
	return (*Secret)(r), err
}

// ParseSecret returns a Secret that never changes. If the text comes from an environment variable, unset that before starting commands.
func ParseSecret(text string) (*Secret, error) {
	keys, err := credential.ParseSecrets(text)
	if err != nil {
		return nil, err
	}
	return (*Secret)(credential.Fixed(keys)), nil
}

// GossipKeys is a file with one gossip key per line. The first encrypts and all decrypt.
type GossipKeys credential.Reloader[credential.Keys]

// LoadGossipKeys reads a gossip key file. A running node reloads it as it does a secret file.
func LoadGossipKeys(path string) (*GossipKeys, error) {
	r, err := loadKeys(path, func(text string) (*credential.Keys, error) { return credential.ParseGossipKeys(text, ParseGossipKey) })
	return (*GossipKeys)(r), err
}

type keyReloader = credential.Reloader[credential.Keys]

func loadKeys(path string, parse func(string) (*credential.Keys, error)) (*keyReloader, error) {
	return credential.Load(func(files [][]byte) (*credential.Keys, error) {
		keys, err := parse(string(files[0]))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		return keys, nil
	}, path)
}

// secretAuth authenticates one node's streams with a Secret.
type secretAuth struct {
	secret *keyReloader
	nodeID string
	issued atomic.Pointer[issuedCertificate]
}

type issuedCertificate struct {
	keys *credential.Keys
	cert *tls.Certificate
}

func (a *secretAuth) certificate() (*tls.Certificate, error) {
	keys := a.secret.Current()
	if last := a.issued.Load(); last != nil && last.keys == keys {
		return last.cert, nil
	}
	cert, err := keys.Issue(certNode(a.nodeID))
	if err == nil {
		a.issued.Store(&issuedCertificate{keys, cert})
	}
	return cert, err
}

func (a *secretAuth) verify(chain [][]byte) error {
	leaf, err := x509.ParseCertificate(chain[0])
	if err != nil {
		return err
	}
	return a.secret.Current().Verify(leaf)
}

func (a *secretAuth) checkName(leaf *x509.Certificate, nodeID, _ string) error {
	return checkNames(leaf, nodeID, "")
}
