package transport

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/config/credential"
	"github.com/miwnode/miwnode/internal/platform/loopback"
)

// alpn is the ALPN protocol name. It keeps servers of other protocols from accepting these
// connections.
const alpn = "miwnode/1"

// nameScheme is the scheme of the URI in a certificate that names a node.
const nameScheme = "miwnode"

// TLS holds a node's certificate and the CAs that it trusts. The files are reloaded at most
// once a second, and a change applies from the next handshake. If the new files are invalid or
// do not match the node, the previous certificate stays in use.
type TLS credential.Reloader[credential.Certificate]

// LoadTLS reads three PEM files: one or more CA certificates, the node's certificate with any
// intermediates, and its key. It returns an error if they cannot work together. Each node's
// certificate must name its ID.
func LoadTLS(caFile, certFile, keyFile string) (*TLS, error) {
	return LoadSharedTLS(caFile, certFile, keyFile, "")
}

// LoadSharedTLS is LoadTLS for certificates that do not name nodes, such as one certificate
// for all replicas or a wildcard certificate. Instead, every node's certificate must be valid
// for name, a DNS name or IP address. Anyone who has such a certificate can act as any node.
// With an empty name it behaves like LoadTLS.
func LoadSharedTLS(caFile, certFile, keyFile, name string) (*TLS, error) {
	r, err := credential.Load(func(files [][]byte) (*credential.Certificate, error) {
		return credential.ParseCertificate(files, [3]string{caFile, certFile, keyFile}, name)
	}, caFile, certFile, keyFile)
	if err != nil {
		return nil, fmt.Errorf("load TLS files: %w", err)
	}
	return (*TLS)(r), nil
}

func (t *TLS) reloader() *credential.Reloader[credential.Certificate] {
	return (*credential.Reloader[credential.Certificate])(t)
}

// Files returns the paths of the three files.
func (t *TLS) Files() (caFile, certFile, keyFile string) {
	if p := t.reloader().Paths(); p != nil {
		return p[0], p[1], p[2]
	}
	return "", "", ""
}

// NotAfter returns when the node's certificate expires.
func (t *TLS) NotAfter() time.Time { return t.reloader().Current().Pair.Leaf.NotAfter }

// CheckName returns an error unless the certificate is valid for a node with this ID and
// advertised address (host or host:port).
func (t *TLS) CheckName(nodeID, advertise string) error {
	return t.checkName(t.reloader().Current().Pair.Leaf, nodeID, advertise)
}

// ReloadErr returns why the current files could not be loaded, or nil if they are in use.
func (t *TLS) ReloadErr() error {
	t.reloader().Current()
	return t.reloader().Err()
}

func (t *TLS) certificate() (*tls.Certificate, error) { return &t.reloader().Current().Pair, nil }

func (t *TLS) verify(chain [][]byte) error {
	_, err := t.reloader().Current().Verify(chain)
	return err
}

func (t *TLS) checkName(leaf *x509.Certificate, nodeID, advertise string) error {
	name := t.reloader().Last().SharedName
	if name == "" {
		return checkNames(leaf, nodeID, advertise)
	}
	if err := leaf.VerifyHostname(name); err != nil {
		return fmt.Errorf("the certificate of node %s is not valid for the shared name: %w", nodeID, err)
	}
	return nil
}

// authenticator supplies a node's certificate and checks those of its peers, from files or from a secret.
type authenticator interface {
	certificate() (*tls.Certificate, error)
	// verify checks the signatures of a chain, which is not empty.
	verify(chain [][]byte) error
	// checkName checks a verified certificate against the identity in the handshake.
	checkName(leaf *x509.Certificate, nodeID, advertise string) error
}

var errNoCertificate = errors.New("the peer presented no certificate")

// tlsConfig returns the configuration for both ends. It verifies chains itself, because nodes
// are identified by ID rather than host name and the CA may change while the node runs.
func tlsConfig(a authenticator) *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		GetCertificate:         func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return a.certificate() },
		GetClientCertificate:   func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return a.certificate() },
		NextProtos:             []string{alpn},
		SessionTicketsDisabled: true, // a resumed session would outlive a change of CA
		ServerName:             nameScheme,
		ClientAuth:             tls.RequireAnyClientCert,
		InsecureSkipVerify:     true, //nolint:gosec // the chain is verified below, the name in checkPeer
		VerifyPeerCertificate: func(chain [][]byte, _ [][]*x509.Certificate) error {
			if len(chain) == 0 {
				return errNoCertificate
			}
			return a.verify(chain)
		},
	}
}

// certNode returns the URI that names a node in its certificate.
func certNode(id string) *url.URL { return &url.URL{Scheme: nameScheme, Opaque: url.PathEscape(id)} }

// checkNames checks that a certificate is valid for a node ID and an advertised host. The
// certificate names the node with a miwnode:ID URI or, if it has none, with a DNS name. If it
// also names hosts, the node must advertise one of them or a loopback address. Other issuers
// add names for other purposes, so without such a URI, DNS names do not restrict an advertised
// IP address.
func checkNames(cert *x509.Certificate, nodeID, advertise string) error {
	var nodes []string
	for _, u := range cert.URIs {
		if u.Scheme != nameScheme {
			continue
		}
		if id, err := url.PathUnescape(u.Opaque); err == nil {
			nodes = append(nodes, id)
		}
	}
	hosts, byDNSName := cert.DNSNames, len(nodes) == 0
	if byDNSName {
		nodes = cert.DNSNames
	}
	if !slices.Contains(nodes, nodeID) {
		return fmt.Errorf("the certificate of %q names %s, not node %s: create one with `miwnode cert node --id %s`, "+
			"or set --tls-shared-name if all nodes share it", cert.Subject.CommonName, joinNames(nodes), nodeID, nodeID)
	}
	if advertise == "" || len(hosts)+len(cert.IPAddresses) == 0 {
		return nil
	}
	host, _, err := splitHostPort(advertise, "0")
	if err != nil {
		return fmt.Errorf("advertised address: %w", err)
	}
	if loopback.IsHost(host) {
		return nil
	}
	var all []string
	if ip, err := netip.ParseAddr(host); err == nil {
		if byDNSName && !slices.ContainsFunc(cert.IPAddresses, func(c net.IP) bool { return !c.IsLoopback() }) {
			return nil
		}
		for _, c := range cert.IPAddresses {
			if a, ok := netip.AddrFromSlice(c); ok && a.Unmap() == ip.Unmap() {
				return nil
			}
		}
	} else if (&x509.Certificate{DNSNames: hosts}).VerifyHostname(host) == nil {
		return nil
	} else if byDNSName && len(cert.IPAddresses) == 0 && !slices.ContainsFunc(hosts, func(h string) bool { return h != nodeID && !loopback.IsHost(h) }) {
		return nil
	}
	all = append(all, hosts...)
	for _, c := range cert.IPAddresses {
		all = append(all, c.String())
	}
	return fmt.Errorf("the certificate of node %s is for %s, not for %s, which it advertises: create one with `miwnode cert node --id %s --host %s`",
		nodeID, joinNames(all), host, nodeID, host)
}

func joinNames(names []string) string {
	if len(names) == 0 {
		return "no node"
	}
	return strings.Join(names, ", ")
}

// Advice included in refusals.
const (
	sameSecurity = "give both the same secret, or tls-ca, tls-cert and tls-key, or neither"
	sameSecret   = "give every node the same --secret-file or MIW_SECRET; in a rotation, add the new secret everywhere before it comes first anywhere"
)

// tlsRefusal converts an error from the TLS handshake, or from the first read after it, to a
// refusal. It returns nil for an ordinary connection failure.
func (t *Transport) tlsRefusal(err error, listening bool) *RefusedError {
	if record, ok := errors.AsType[tls.RecordHeaderError](err); ok {
		if !listening && bytes.HasPrefix(record.RecordHeader[:], appendPreface(nil, kindWelcome)) {
			return &RefusedError{Refusal: RefusedPlain, ByPeer: true, Reason: "this node uses TLS, but the peer does not: " + sameSecurity}
		}
		return &RefusedError{Refusal: RefusedBadHandshake, Reason: fmt.Sprintf("received data begins with %q and is not TLS", record.RecordHeader[:])}
	}
	if errors.Is(err, credential.ErrOtherSecret) || errors.Is(err, credential.ErrNoSecret) {
		return &RefusedError{Refusal: RefusedSecret, Reason: err.Error() + ": " + sameSecret}
	}
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "remote error" {
		if t.cfg.Secret != nil {
			return &RefusedError{Refusal: RefusedSecret, ByPeer: true, Reason: "the other node does not accept this node's secret: " + sameSecret}
		}
		return &RefusedError{Refusal: RefusedBadCertificate, ByPeer: true, Reason: fmt.Sprintf(
			"the peer rejected this node's certificate (%v): both certificates must be unexpired and signed by the same CA (`miwnode cert ca`)", op.Err)}
	}
	bad := func(why error) *RefusedError {
		return &RefusedError{Refusal: RefusedBadCertificate, Reason: fmt.Sprintf("%v: both certificates must be signed by the same CA (`miwnode cert ca`)", why)}
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return bad(errors.New("the peer's certificate is signed by another CA, or derived from a secret"))
	}
	if e, ok := errors.AsType[x509.CertificateInvalidError](err); ok {
		return bad(e)
	}
	if errors.Is(err, errNoCertificate) || strings.Contains(err.Error(), "didn't provide a certificate") { // crypto/tls does not export this error
		return bad(errNoCertificate)
	}
	return nil
}

// encodePEM returns the PEM encoding of one block.
func encodePEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}
