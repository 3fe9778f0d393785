package access

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	"github.com/miwnode/miwnode/internal/base/loglimit"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// namedCertificate is a certificate in use, and its name in messages.
type namedCertificate struct {
	name string
	*x509.Certificate
}

const expiryCheckInterval = 5 * time.Second

// chain returns the certificates that a handshake on the cluster port needs. A trusted CA that has
// not signed this node's certificate is left to the nodes that depend on it.
func (m *Manager) chain() []namedCertificate {
	c := m.Cfg.Certificate().Last()
	if c == nil {
		return nil
	}
	all := []namedCertificate{{"TLS certificate", c.Pair.Leaf}}
	for _, issuer := range c.Issuers {
		all = append(all, namedCertificate{fmt.Sprintf("CA certificate %q", issuer.Subject.CommonName), issuer})
	}
	return all
}

func (c namedCertificate) expired() bool { return time.Now().After(c.NotAfter) }

func (c namedCertificate) expiryWarning() string {
	if c.expired() {
		return fmt.Sprintf("the %s expired at %s, so new connections fail: renew it", c.name, c.NotAfter.Format(time.RFC3339))
	}
	return fmt.Sprintf("the %s is valid only until %s: renew it", c.name, c.NotAfter.Format(time.RFC3339))
}

// ExpiredErr returns an error if a certificate of the chain has expired.
func (m *Manager) ExpiredErr() error {
	for _, c := range m.chain() {
		if c.expired() {
			return errors.New(c.expiryWarning())
		}
	}
	return nil
}

// ExpiryWarnings names the certificates that are expiring or have expired.
func (m *Manager) ExpiryWarnings() (all []string) {
	for _, c := range m.certificates() {
		if Expiring(c.NotBefore, c.NotAfter) {
			all = append(all, c.expiryWarning())
		}
	}
	return all
}

// WatchExpiry logs each of the ExpiryWarnings once a day.
func (m *Manager) WatchExpiry(ctx context.Context) error {
	limiter := &loglimit.Limiter{Interval: 24 * time.Hour}
	for err := error(nil); err == nil; err = syncutil.Sleep(ctx, syncutil.UntilTick(expiryCheckInterval)) {
		for _, w := range m.ExpiryWarnings() {
			if limiter.Allow(w) {
				m.Log.Warn(w)
			}
		}
	}
	return nil
}

// SetAPICertificate adds the certificate of the HTTP API to those whose expiry is watched.
func (m *Manager) SetAPICertificate(current func() *x509.Certificate) { m.apiCert.Store(&current) }

// certificates returns the chain of the cluster port, and the API's own certificate.
func (m *Manager) certificates() []namedCertificate {
	all := m.chain()
	if current := m.apiCert.Load(); current != nil && *current != nil {
		if c := (*current)(); c != nil {
			all = append(all, namedCertificate{"API certificate", c})
		}
	}
	return all
}

// Expiring reports whether a certificate is in the last tenth of its life, or past it.
func Expiring(notBefore, notAfter time.Time) bool {
	return time.Until(notAfter) < notAfter.Sub(notBefore)/10
}

// MostUrgentCertificate returns the certificate that expires first among those that are expiring or, if
// none is, among all. It returns nil if there are none.
func (m *Manager) MostUrgentCertificate() (first *x509.Certificate) {
	firstExpiring := false
	for _, c := range m.certificates() {
		e := Expiring(c.NotBefore, c.NotAfter)
		moreUrgent := first == nil || c.NotAfter.Before(first.NotAfter)
		if e != firstExpiring {
			moreUrgent = e
		}
		if moreUrgent {
			first, firstExpiring = c.Certificate, e
		}
	}
	return first
}
