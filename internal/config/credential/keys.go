package credential

import (
	"bytes"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"errors"
	"fmt"
	"iter"
	"net/url"
	"slices"
	"strings"
	"time"
)

const (
	minSecretLen = 32
	maxKeys      = 16 // the handshake carries a check value for each

	// The HKDF labels and the issuer name are part of the protocol: never change them.
	caLabel     = "miwnode cluster secret v1: certificate authority"
	gossipLabel = "miwnode cluster secret v1: gossip key"
	issuerName  = "miwnode cluster secret"
)

// Errors of Keys.Verify.
var (
	ErrOtherSecret = errors.New("the other node uses a secret that this node does not have")
	ErrNoSecret    = errors.New("the other node uses certificate files, not a secret")
)

// Keys is a list of cluster secrets or of gossip keys. The first is used and all
// are accepted. It is immutable.
type Keys struct {
	Gossip [][]byte
	// Text holds the secrets, one per line. It is empty for gossip keys.
	Text string

	authorities []ed25519.PrivateKey
}

// lines yields the lines that are neither blank nor comments, with their numbers.
func lines(text string) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		for i, line := range strings.Split(strings.TrimPrefix(text, "\uFEFF"), "\n") {
			if line = strings.TrimSpace(line); line != "" && line[0] != '#' && !yield(i+1, line) {
				return
			}
		}
	}
}

// ParseSecrets derives keys from one secret per line. Its errors never quote the text.
func ParseSecrets(text string) (*Keys, error) {
	const hint = "make one with `miwnode keygen`"
	k := new(Keys)
	for n, secret := range lines(text) {
		switch {
		case strings.ContainsFunc(secret, func(r rune) bool { return r <= ' ' || r > '~' }):
			return nil, fmt.Errorf("line %d is not a secret, which is printable ASCII without spaces: remove any comment after it, and save the file as UTF-8", n)
		case strings.ContainsAny(strings.TrimRight(secret, "="), `="'`):
			return nil, fmt.Errorf("line %d has a quote or an inner '=': put each secret on a line of its own, without quotes or a variable name", n)
		case len(secret) < minSecretLen:
			return nil, fmt.Errorf("the secret on line %d has %d characters and needs at least %d: %s", n, len(secret), minSecretLen, hint)
		}
		seed, err1 := hkdf.Key(sha256.New, []byte(secret), nil, caLabel, ed25519.SeedSize)
		gossip, err2 := hkdf.Key(sha256.New, []byte(secret), nil, gossipLabel, 32)
		if err := errors.Join(err1, err2); err != nil {
			return nil, err
		}
		if k.HasGossip(gossip) {
			continue
		}
		if len(k.Gossip) == maxKeys {
			return nil, fmt.Errorf("more than %d secrets: remove the old ones", maxKeys)
		}
		k.Text += secret + "\n"
		k.Gossip, k.authorities = append(k.Gossip, gossip), append(k.authorities, ed25519.NewKeyFromSeed(seed))
	}
	if k.Text == "" {
		return nil, errors.New("no secret found: " + hint)
	}
	return k, nil
}

// ParseGossipKeys parses one key per line with parse.
func ParseGossipKeys(text string, parse func(string) ([]byte, error)) (*Keys, error) {
	whole, err := parse(text)
	if err == nil { // a single key may be wrapped over several lines
		return &Keys{Gossip: [][]byte{whole}}, nil
	}
	k := new(Keys)
	for n, line := range lines(text) {
		key, err := parse(line)
		switch {
		case err != nil:
			return nil, fmt.Errorf("line %d: %w", n, err)
		case k.HasGossip(key):
		case len(k.Gossip) == maxKeys:
			return nil, fmt.Errorf("more than %d gossip keys: remove the old ones", maxKeys)
		default:
			k.Gossip = append(k.Gossip, key)
		}
	}
	if k.Gossip == nil {
		return nil, err
	}
	return k, nil
}

// HasGossip reports whether key is one of the gossip keys.
func (k *Keys) HasGossip(key []byte) bool {
	return slices.ContainsFunc(k.Gossip, func(own []byte) bool { return bytes.Equal(own, key) })
}

// Fingerprints returns a short public name for each key.
func (k *Keys) Fingerprints() (names []string) {
	for _, key := range k.Gossip {
		h := hmac.New(sha256.New, key)
		h.Write([]byte("miwnode key fingerprint"))
		names = append(names, hex.EncodeToString(h.Sum(nil)[:6]))
	}
	return names
}

// Issue makes a new key and a certificate for name, signed with the first secret.
// The certificate does not expire: whoever holds the secret could issue another,
// so dates would add nothing but a dependency on clocks.
func (k *Keys) Issue(name *url.URL) (*tls.Certificate, error) {
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		Subject:     pkix.Name{CommonName: "miwnode"},
		URIs:        []*url.URL{name},
		NotBefore:   time.Unix(0, 0),
		NotAfter:    time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC), // RFC 5280: no expiration date
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}, &x509.Certificate{Subject: pkix.Name{CommonName: issuerName}}, public, k.authorities[0])
	if err != nil {
		return nil, err
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private}, nil
}

// Verify checks that leaf was signed with one of the secrets.
func (k *Keys) Verify(leaf *x509.Certificate) error {
	if leaf.Issuer.CommonName != issuerName {
		return ErrNoSecret
	}
	for _, ca := range k.authorities {
		if ed25519.Verify(ca.Public().(ed25519.PublicKey), leaf.RawTBSCertificate, leaf.Signature) {
			return nil
		}
	}
	return ErrOtherSecret
}
