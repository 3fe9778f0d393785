package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/miwnode/miwnode/internal/base/loglimit"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

const expiryCheckInterval = 5 * time.Second

// chain returns the certificates that a handshake on the cluster port needs. A trusted CA that has
// not signed this node's certificate is left to the nodes that depend on it.
func (n *Node) chain() []namedCertificate {
	c := n.cfg.certificate().Last()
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

// expiredErr returns an error if a certificate of the chain has expired.
func (n *Node) expiredErr() error {
	for _, c := range n.chain() {
		if c.expired() {
			return errors.New(c.expiryWarning())
		}
	}
	return nil
}

// expiryWarnings names the certificates that are expiring or have expired.
func (n *Node) expiryWarnings() (all []string) {
	for _, c := range n.certificates() {
		if expiring(c.NotBefore, c.NotAfter) {
			all = append(all, c.expiryWarning())
		}
	}
	return all
}

// watchExpiry logs each of the expiryWarnings once a day.
func (n *Node) watchExpiry(ctx context.Context) error {
	limiter := &loglimit.Limiter{Interval: 24 * time.Hour}
	for err := error(nil); err == nil; err = syncutil.Sleep(ctx, syncutil.UntilTick(expiryCheckInterval)) {
		for _, w := range n.expiryWarnings() {
			if limiter.Allow(w) {
				n.log.Warn(w)
			}
		}
	}
	return nil
}
