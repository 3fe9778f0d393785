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

	"github.com/miwnode/miwnode/internal/credential"
)

// alpn names the protocol inside TLS, so that a server of another one never takes our connections.
const alpn = "miwnode/1"

// nameScheme is the scheme of the URI in a certificate that names a node.
const nameScheme = "miwnode"

// TLS is a node's certificate and the authority it trusts. The files are reloaded at most once a second. A change counts from the next handshake;
// one that is invalid, or does not fit the node, leaves the previous certificate in use.
type TLS credential.Reloader[credential.Certificate]

// LoadTLS reads PEM files: the authority (one or several certificates), the node's certificate (with intermediates, if any) and its key. It refuses
// material that could not work. Each node's certificate must name its ID.
func LoadTLS(caFile, certFile, keyFile string) (*TLS, error) {
	return LoadSharedTLS(caFile, certFile, keyFile, "")
}

// LoadSharedTLS is LoadTLS for certificates that do not name nodes, such as one certificate for all replicas or a wildcard certificate. Every node's
// certificate must be valid for the DNS name or IP address name instead, and whoever holds one can act as any node. An empty name means LoadTLS.
func LoadSharedTLS(caFile, certFile, keyFile, name string) (*TLS, error) {
	r, err := credential.Load(func(files [][]byte) (*credential.Certificate, error) {
		return credential.ParseCertificate(files, [3]string{caFile, certFile, keyFile}, name)
	}, caFile, certFile, keyFile)
	if err != nil {
		return nil, fmt.Errorf("TLS material: %w", err)
	}
	return (*TLS)(r), nil
}

func (t *TLS) reloader() *credential.Reloader[credential.Certificate] {
	return (*credential.Reloader[credential.Certificate])(t)
}

// Files returns the paths the material is read from.
func (t *TLS) Files() (caFile, certFile, keyFile string) {
	if p := t.reloader().Paths(); p != nil {
		return p[0], p[1], p[2]
	}
	return "", "", ""
}

// NotAfter returns when the node's certificate runs out.
func (t *TLS) NotAfter() time.Time { return t.reloader().Current().Pair.Leaf.NotAfter }

// CheckName tells whether the certificate is good for a node with this ID and advertised address (host or host:port).
func (t *TLS) CheckName(nodeID, advertise string) error {
	return t.checkName(t.reloader().Current().Pair.Leaf, nodeID, advertise)
}

// ReloadErr returns why the files as they are now could not be loaded; nil if they are the ones in use.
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
	// verify checks who signed a chain, which is not empty.
	verify(chain [][]byte) error
	// checkName checks a verified certificate against what its holder says in the handshake.
	checkName(leaf *x509.Certificate, nodeID, advertise string) error
}

var errNoCertificate = errors.New("the peer shows no certificate")

// tlsConfig serves both ends. Chains are verified by ourselves: nodes are known by their IDs, not by host names, and the authority may change
// while the node runs.
func tlsConfig(a authenticator) *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		GetCertificate:         func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return a.certificate() },
		GetClientCertificate:   func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return a.certificate() },
		NextProtos:             []string{alpn},
		SessionTicketsDisabled: true, // a resumed session would outlive a change of the authority
		ServerName:             nameScheme,
		ClientAuth:             tls.RequireAnyClientCert,
		InsecureSkipVerify:     true, //nolint:gosec // the chain is verified below, the name at the greeting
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

// checkNames tells whether a certificate is good for a node ID and an advertised host. The node is named by URIs miwnode:ID; if there are none, by a DNS
// name. Where a certificate names hosts too, the node must advertise one of them; a loopback address is always good. Other issuers add names for
// other purposes, so without such a URI, DNS names do not restrict an advertised IP address.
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
		return fmt.Errorf("the certificate of %q names %s, not node %s: make one with `miwnode cert node --id %s`, "+
			"or set --tls-shared-name if all nodes share it", cert.Subject.CommonName, joinNames(nodes), nodeID, nodeID)
	}
	if advertise == "" || len(hosts)+len(cert.IPAddresses) == 0 {
		return nil
	}
	host, _, err := splitHostPort(advertise, "0")
	if err != nil {
		return fmt.Errorf("advertised address: %w", err)
	}
	if isLoopback(host) {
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
	} else if byDNSName && len(cert.IPAddresses) == 0 && !slices.ContainsFunc(hosts, func(h string) bool { return h != nodeID && !isLoopback(h) }) {
		return nil
	}
	all = append(all, hosts...)
	for _, c := range cert.IPAddresses {
		all = append(all, c.String())
	}
	return fmt.Errorf("the certificate of node %s is for %s, not for %s, which it advertises: make one with `miwnode cert node --id %s --host %s`",
		nodeID, joinNames(all), host, nodeID, host)
}

func joinNames(names []string) string {
	if len(names) == 0 {
		return "nobody"
	}
	return strings.Join(names, ", ")
}

// Remedies in refusals.
const (
	sameSecurity = "give both the same secret, or tls-ca, tls-cert and tls-key, or neither"
	sameSecret   = "give every node the same --secret-file or MIW_SECRET; in a rotation, add the new secret everywhere before it comes first anywhere"
)

// tlsRefusal turns what ended a handshake, or the first read after it, into a refusal; nil if it was no more than a broken connection.
func (t *Transport) tlsRefusal(err error, listening bool) *RefusedError {
	if record, ok := errors.AsType[tls.RecordHeaderError](err); ok {
		if !listening && bytes.HasPrefix(record.RecordHeader[:], appendPreface(nil, kindWelcome)) {
			return &RefusedError{Refusal: RefusedPlain, ByPeer: true, Reason: "this node speaks TLS, the other has none: " + sameSecurity}
		}
		return &RefusedError{Refusal: RefusedBadHandshake, Reason: fmt.Sprintf("what arrived begins with %q and is no TLS", record.RecordHeader[:])}
	}
	if errors.Is(err, credential.ErrOtherSecret) || errors.Is(err, credential.ErrNoSecret) {
		return &RefusedError{Refusal: RefusedSecret, Reason: err.Error() + ": " + sameSecret}
	}
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "remote error" {
		if t.cfg.Secret != nil {
			return &RefusedError{Refusal: RefusedSecret, ByPeer: true, Reason: "the other node does not accept this node's secret: " + sameSecret}
		}
		return &RefusedError{Refusal: RefusedBadCertificate, ByPeer: true, Reason: fmt.Sprintf(
			"the other end did not take the certificate of this one (%v): both must be made with one `miwnode cert ca`, and not have run out", op.Err)}
	}
	bad := func(why error) *RefusedError {
		return &RefusedError{Refusal: RefusedBadCertificate, Reason: fmt.Sprintf("%v: the certificates of both ends must be made with one `miwnode cert ca`", why)}
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return bad(errors.New("the certificate of the other end is signed by another authority, or derived from a secret"))
	}
	if e, ok := errors.AsType[x509.CertificateInvalidError](err); ok {
		return bad(e)
	}
	if errors.Is(err, errNoCertificate) || strings.Contains(err.Error(), "didn't provide a certificate") { // crypto/tls has no name for it
		return bad(errNoCertificate)
	}
	return nil
}

// serialPEM returns the PEM form of one block.
func encodePEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}
