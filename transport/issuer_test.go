package transport_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/transport"
	"github.com/miwnode/miwnode/transport/memnet"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func pemOf(kind string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
}

// issue writes a certificate without a miwnode URI into dir, as another issuer would.
func issue(t *testing.T, ca, dir string, names ...string) (caFile, certFile, keyFile string) {
	t.Helper()
	caFile, certFile, keyFile = filepath.Join(ca, "ca.crt"), filepath.Join(dir, "tls.crt"), filepath.Join(dir, "tls.key")
	parent := must(tls.LoadX509KeyPair(caFile, filepath.Join(ca, "ca.key")))
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	cert := &x509.Certificate{NotBefore: time.Now(), NotAfter: time.Now().Add(time.Hour)}
	for _, name := range names {
		if ip := net.ParseIP(name); ip != nil {
			cert.IPAddresses = append(cert.IPAddresses, ip)
		} else {
			cert.DNSNames = append(cert.DNSNames, name)
		}
	}
	writeFile(t, certFile, pemOf("CERTIFICATE", must(x509.CreateCertificate(rand.Reader, cert, parent.Leaf, key.Public(), parent.PrivateKey))))
	writeFile(t, keyFile, pemOf("EC PRIVATE KEY", must(x509.MarshalECPrivateKey(key))))
	return caFile, certFile, keyFile
}

func TestTLS_ExtraNames(t *testing.T) {
	ca := newCA(t)
	for _, tt := range []struct {
		names, advertise string
		ok               bool
	}{
		{"n1", "any.example:7400", true},
		{"n1 svc.example", "n1:7400", true},
		{"n1 svc.example", "svc.example:7400", true},
		{"n1 svc.example localhost 127.0.0.1", "10.0.0.5:7400", true},
		{"n1 svc.example", "other.example:7400", false},
		{"n1 10.0.0.6", "10.0.0.5:7400", false},
		{"n2 *.example", "n1.example:7400", false},
	} {
		files := must(transport.LoadTLS(issue(t, ca, t.TempDir(), strings.Fields(tt.names)...)))
		if err := files.CheckName("n1", tt.advertise); (err == nil) != tt.ok {
			t.Errorf("certificate for %s at %s: got %v", tt.names, tt.advertise, err)
		}
	}
}

// With a shared name, any node ID is accepted, but not every certificate of the CA.
func TestTLS_Shared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(1)
		defer n.Close()
		ca := newCA(t)
		start := func(id, certName, sharedName string) *member {
			caFile, cert, key := issue(t, ca, t.TempDir(), certName)
			return listen(t, n, id, withTLS(must(transport.LoadSharedTLS(caFile, cert, key, sharedName))))
		}
		a, b := start("a", "*.miw.example", "node.miw.example"), start("b", "node.miw.example", "node.miw.example")
		if err := callEcho(a, b.Addr(), "b"); err != nil {
			t.Error(err)
		}
		wantRefusal(t, callEcho(start("shop", "shop.example", "shop.example"), a.Addr(), "a"), transport.RefusedWrongName)
		wantRefusal(t, callEcho(a, start("strict", "strict", "").Addr(), "strict"), transport.RefusedWrongName)
	})
}

// A renewal from the right CA for another node does not replace the certificate.
func TestTLS_RenewalForAnotherNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(1)
		defer n.Close()
		ca, dir := newCA(t), t.TempDir()
		files := must(transport.LoadTLS(issue(t, ca, dir, "a")))
		a, b := listen(t, n, "a", withTLS(files)), listen(t, n, "b", withTLS(certificate(t, ca, "b")))
		issue(t, ca, dir, "c")
		time.Sleep(2 * time.Second)
		if err := callEcho(b, a.Addr(), "a"); err != nil {
			t.Error(err)
		}
		if err := files.ReloadErr(); err == nil || !strings.Contains(err.Error(), "not node a") {
			t.Errorf("reload: got %v", err)
		}
	})
}

func TestNewNodeCert_KeyFormats(t *testing.T) {
	rsaKey, ecKey := must(rsa.GenerateKey(rand.Reader, 2048)), must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	for _, tt := range []struct {
		private, public any
		pem             string
	}{
		{rsaKey, rsaKey.Public(), pemOf("RSA PRIVATE KEY", x509.MarshalPKCS1PrivateKey(rsaKey))},
		{ecKey, ecKey.Public(), pemOf("EC PARAMETERS", []byte{6, 8}) + pemOf("EC PRIVATE KEY", must(x509.MarshalECPrivateKey(ecKey)))},
	} {
		dir := t.TempDir()
		ca := &x509.Certificate{IsCA: true, BasicConstraintsValid: true, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour)}
		writeFile(t, filepath.Join(dir, "ca.crt"), pemOf("CERTIFICATE", must(x509.CreateCertificate(rand.Reader, ca, ca, tt.public, tt.private))))
		writeFile(t, filepath.Join(dir, "ca.key"), tt.pem)
		if err := transport.NewNodeCert(dir, "n1", []string{"*.example", "spiffe://example/miw"}, dir); err != nil {
			t.Fatal(err)
		}
		if err := must(load(dir)).CheckName("n1", "n1.example"); err != nil {
			t.Error(err)
		}
		block, _ := pem.Decode(must(os.ReadFile(filepath.Join(dir, "node.crt"))))
		if uris := must(x509.ParseCertificate(block.Bytes)).URIs; len(uris) != 2 || uris[1].String() != "spiffe://example/miw" {
			t.Errorf("got the URIs %v", uris)
		}
	}
}
