package api

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"time"

	"github.com/miwnode/miwnode/internal/base/metric"
	"github.com/miwnode/miwnode/internal/config/credential"
)

func (c ServerConfig) hasTLS() bool { return c.TLS != nil || c.TLSCert != "" }

// certificate returns the last valid certificate.
func (s *Server) certificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	if s.cfg.TLS != nil {
		return &(*credential.Reloader[credential.Certificate])(s.cfg.TLS).Current().Pair, nil
	}
	return s.cert.Current(), nil
}

// watchCertificate logs successful and failed reloads of TLSCert and TLSKey until ctx is done.
func (s *Server) watchCertificate(ctx context.Context) {
	poll := s.cert.Poller(s.log, "API certificate", func(c *tls.Certificate) []any { return []any{"expires", c.Leaf.NotAfter} })
	for tick := time.Tick(credential.ReloadInterval); ; poll() {
		select {
		case <-tick:
		case <-ctx.Done():
			return
		}
	}
}

// reportCertificate makes n warn about the expiry of TLSCert, and report it to its peers.
func (s *Server) reportCertificate(n Node) {
	n.SetAPICertificate(func() *x509.Certificate { return s.cert.Last().Leaf })
}

var descExpiry = metric.Gauge(credential.ExpiryMetric, credential.ExpiryHelp, "certificate")

func (s *Server) collectCertificate(out metric.Scrape) {
	out.Add(descExpiry, float64(s.cert.Last().Leaf.NotAfter.Unix()), "api")
}
