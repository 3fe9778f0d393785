package node

import (
	"crypto/x509"
	"time"

	"github.com/miwnode/miwnode/internal/base/release"
	"github.com/miwnode/miwnode/node/internal/gossip"
)

// SetAPICertificate tells the node which certificate serves its HTTP API, if that is not the
// one in Config.TLS. The node then covers it in Warnings, and in what Members returns on every
// node. current must not block, and may return nil. api.NewServer calls this method.
func (n *Node) SetAPICertificate(current func() *x509.Certificate) { n.creds.apiCert.Store(&current) }

// namedCertificate is a certificate in use, and its name in messages.
type namedCertificate struct {
	name string
	*x509.Certificate
}

// certificates returns the chain of the cluster port, and the API's own certificate.
func (n *Node) certificates() []namedCertificate {
	all := n.chain()
	if current := n.creds.apiCert.Load(); current != nil && *current != nil {
		if c := (*current)(); c != nil {
			all = append(all, namedCertificate{"API certificate", c})
		}
	}
	return all
}

// expiring reports whether a certificate is in the last tenth of its life, or past it.
func expiring(notBefore, notAfter time.Time) bool {
	return time.Until(notAfter) < notAfter.Sub(notBefore)/10
}

// mostUrgent returns the certificate that expires first among those that are expiring or, if
// none is, among all. It returns nil if there are none.
func mostUrgent(all []namedCertificate) (first *x509.Certificate) {
	firstExpiring := false
	for _, c := range all {
		e := expiring(c.NotBefore, c.NotAfter)
		if first == nil || e && !firstExpiring || e == firstExpiring && c.NotAfter.Before(first.NotAfter) {
			first, firstExpiring = c.Certificate, e
		}
	}
	return first
}

// report describes this node to its peers. It never blocks.
func (n *Node) report() gossip.Report {
	view := n.View()
	age := n.reader.Age(view) // each keep-alive renews it
	r := gossip.Report{
		Revision: view.Revision(), Release: release.Version(), ClockOffset: n.clusterClock.Offset().Round(time.Millisecond),
		Current: n.raft.Leader() != "" && age >= 0 && age <= 2*n.cfg.Timing.RenewInterval,
	}
	if c := mostUrgent(n.certificates()); c != nil {
		r.NotBefore, r.NotAfter = c.NotBefore.Unix(), c.NotAfter.Unix()
	}
	return r
}

// setStatus fills in what the member has reported about itself.
func (m *Member) setStatus(s gossip.Status) {
	m.Release = s.Release
	if s.LagKnown {
		m.Lag = &s.Lag
	}
	if s.NotAfter != 0 {
		m.CertificateExpiresAt = time.Unix(s.NotAfter, 0).UTC()
		m.CertificateExpiring = expiring(time.Unix(s.NotBefore, 0), m.CertificateExpiresAt)
	}
}
