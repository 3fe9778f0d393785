package credential

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"
)

// The metric for expiry. Every registry that exports it must use the same help text.
const (
	ExpiryMetric = "miw_certificate_expiry_timestamp_seconds"
	ExpiryHelp   = "When a certificate in use expires: the node's, the first of its issuers, or one that serves only the API."
)

// Certificate is a node's certificate and key with the CAs it trusts. It is immutable.
type Certificate struct {
	Pair tls.Certificate
	// PEM holds the contents of the CA, certificate and key files.
	PEM [][]byte
	// SharedName, if set, is the name that every node's certificate must be valid for.
	SharedName string
	// IssuerNotAfter is when the first certificate above the node's own expires.
	IssuerNotAfter time.Time
	// Issuers are the certificates above the node's own, in the chain that is valid longest.
	Issuers []*x509.Certificate

	roots *x509.CertPool
}

// ParseCertificate parses and checks the contents of the CA, certificate and key
// files. names are their names in errors.
func ParseCertificate(pem [][]byte, names [3]string, sharedName string) (*Certificate, error) {
	c := &Certificate{PEM: pem, SharedName: sharedName, roots: x509.NewCertPool()}
	if !c.roots.AppendCertsFromPEM(pem[0]) {
		return nil, fmt.Errorf("%s holds no certificate in PEM form", names[0])
	}
	var err error
	if c.Pair, err = KeyPair(pem[1], pem[2]); err != nil {
		return nil, fmt.Errorf("%s with %s: %w", names[1], names[2], err)
	}
	chains, err := c.Verify(c.Pair.Certificate)
	if err != nil {
		return nil, fmt.Errorf("%s cannot be verified with %s: %w", names[1], names[0], err)
	}
	best := slices.MaxFunc(chains, func(a, b []*x509.Certificate) int {
		return slices.CompareFunc(issuerExpiries(a), issuerExpiries(b), time.Time.Compare)
	})
	c.IssuerNotAfter, c.Issuers = issuerExpiries(best)[0], best[1:]
	if sharedName != "" {
		if err := c.Pair.Leaf.VerifyHostname(sharedName); err != nil {
			return nil, fmt.Errorf("%s is not valid for the shared name: %w", names[1], err)
		}
	}
	return c, nil
}

// issuerExpiries returns when the issuers in a chain expire, in order. A chain of one is its own issuer.
func issuerExpiries(chain []*x509.Certificate) (all []time.Time) {
	for _, cert := range chain[min(1, len(chain)-1):] {
		all = append(all, cert.NotAfter)
	}
	slices.SortFunc(all, time.Time.Compare)
	return all
}

// Verify checks a chain against the CAs, for any key usage and any name.
func (c *Certificate) Verify(chain [][]byte) ([][]*x509.Certificate, error) {
	leaf, err := x509.ParseCertificate(chain[0])
	if err != nil {
		return nil, err
	}
	intermediates := x509.NewCertPool()
	for _, der := range chain[1:] {
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, err
		}
		intermediates.AddCert(cert)
	}
	return leaf.Verify(x509.VerifyOptions{Roots: c.roots, Intermediates: intermediates, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}})
}

// LoadKeyPair reads a server certificate that must be valid now, and its key.
func LoadKeyPair(certFile, keyFile string) (*Reloader[tls.Certificate], error) {
	return Load(func(files [][]byte) (*tls.Certificate, error) {
		pair, err := KeyPair(files[0], files[1])
		if err == nil {
			err = CheckDates(pair.Leaf)
		}
		if err != nil {
			return nil, fmt.Errorf("%s with %s: %w", certFile, keyFile, err)
		}
		return &pair, nil
	}, certFile, keyFile)
}

// CheckDates returns an error unless cert is valid now.
func CheckDates(cert *x509.Certificate) error {
	switch now := time.Now(); {
	case now.After(cert.NotAfter):
		return fmt.Errorf("the certificate expired at %s: renew it", cert.NotAfter.Format(time.RFC3339))
	case now.Before(cert.NotBefore):
		return fmt.Errorf("the certificate is not valid before %s: check the clock", cert.NotBefore.Format(time.RFC3339))
	}
	return nil
}

// KeyPair parses a certificate chain and its key in PKCS #8, PKCS #1 or SEC 1 form.
func KeyPair(certPEM, keyPEM []byte) (tls.Certificate, error) {
	pair, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil && bytes.Contains(keyPEM, []byte("ENCRYPTED")) {
		err = errors.New("the key is encrypted: decrypt it with `openssl pkey`")
	}
	return pair, err
}
