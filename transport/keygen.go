package transport

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"math/big"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/base/userpath"
	"github.com/miwnode/miwnode/internal/config/credential"
	"github.com/miwnode/miwnode/internal/config/userfile"
)

// Names of the files that NewCA and NewNodeCert write.
const (
	CACertFile   = "ca.crt"
	CAKeyFile    = "ca.key"
	NodeCertFile = "node.crt"
	NodeKeyFile  = "node.key"
)

const (
	caLifetime       = 10 * 365 * 24 * time.Hour
	nodeCertLifetime = 5 * 365 * 24 * time.Hour
	clockSlack       = time.Hour // allows for clocks that run behind
	gossipKeyLen     = 32
)

// NewCA creates a certificate authority and writes ca.crt and ca.key to dir with mode 0600. It
// creates dir if necessary and never overwrites a file.
func NewCA(dir string) error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return fmt.Errorf("create CA: %w", err)
	}
	cert, err := template("miwnode authority", caLifetime)
	if err != nil {
		return fmt.Errorf("create CA: %w", err)
	}
	cert.IsCA = true
	cert.BasicConstraintsValid = true
	cert.MaxPathLenZero = true
	cert.KeyUsage = x509.KeyUsageCertSign | x509.KeyUsageCRLSign
	der, err := x509.CreateCertificate(rand.Reader, cert, cert, &key.PublicKey, key)
	if err != nil {
		return fmt.Errorf("create CA: %w", err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return fmt.Errorf("create CA: %w", err)
	}
	return writeNew(dir, file{CACertFile, encodePEM("CERTIFICATE", der)}, file{CAKeyFile, encodePEM("PRIVATE KEY", keyDER)})
}

// NewNodeCert creates a certificate for node id, signed by the CA in caDir, and writes
// node.crt, node.key and a copy of ca.crt to outDir with mode 0600. It creates outDir if
// necessary and never overwrites a file, but accepts an identical ca.crt.
//
// If hosts (names or IP addresses) are given, the certificate is valid only for a node that
// advertises one of them or a loopback address. An entry of the form scheme://... becomes a
// URI name, which nodes ignore.
func NewNodeCert(caDir, id string, hosts []string, outDir string) error {
	if err := checkNodeID(id); err != nil {
		return fmt.Errorf("create certificate: %w", err)
	}
	ca, caKey, caPEM, err := readCA(caDir)
	if err != nil {
		return err
	}
	cert, err := template(id, nodeCertLifetime)
	if err != nil {
		return fmt.Errorf("create certificate: %w", err)
	}
	if cert.NotAfter.After(ca.NotAfter) {
		cert.NotAfter = ca.NotAfter
	}
	cert.KeyUsage = x509.KeyUsageDigitalSignature
	cert.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	cert.URIs = []*url.URL{certNode(id)}
	for _, h := range hosts {
		switch ip := net.ParseIP(strings.Trim(h, "[]")); {
		case ip != nil:
			cert.IPAddresses = append(cert.IPAddresses, ip)
		case strings.Contains(h, "://"):
			uri, err := url.Parse(h)
			if err != nil {
				return fmt.Errorf("create certificate: %w", err)
			}
			cert.URIs = append(cert.URIs, uri)
		case h == "" || strings.ContainsAny(h, ":/ \t\n"):
			return fmt.Errorf("create certificate: host %q is neither a name nor an IP address (leave out the port)", h)
		default:
			cert.DNSNames = append(cert.DNSNames, h)
		}
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return fmt.Errorf("create certificate: %w", err)
	}
	der, err := x509.CreateCertificate(rand.Reader, cert, ca, &key.PublicKey, caKey)
	if err != nil {
		return fmt.Errorf("create certificate: %w", err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return fmt.Errorf("create certificate: %w", err)
	}
	files := []file{{NodeCertFile, encodePEM("CERTIFICATE", der)}, {NodeKeyFile, encodePEM("PRIVATE KEY", keyDER)}}
	if existing, err := userfile.Read(filepath.Join(userpath.Resolve(outDir), CACertFile)); err != nil || !bytes.Equal(existing, caPEM) {
		files = append(files, file{CACertFile, caPEM})
	}
	return writeNew(outDir, files...)
}

func template(name string, lifetime time.Duration) (*x509.Certificate, error) {
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		return nil, err
	}
	now := time.Now()
	return &x509.Certificate{
		SerialNumber: serial,
		Subject:      pkix.Name{CommonName: name},
		NotBefore:    now.Add(-clockSlack),
		NotAfter:     now.Add(lifetime),
	}, nil
}

// readCA reads a CA created by NewCA or by another tool.
func readCA(dir string) (cert *x509.Certificate, key any, certPEM []byte, err error) {
	fail := func(err error) (*x509.Certificate, any, []byte, error) {
		if errors.Is(err, fs.ErrNotExist) {
			err = fmt.Errorf("%w: create the CA with `miwnode cert ca` first", err)
		}
		return nil, nil, nil, fmt.Errorf("read CA: %w", err)
	}
	dir = userpath.Resolve(dir)
	if certPEM, err = userfile.Read(filepath.Join(dir, CACertFile)); err != nil {
		return fail(err)
	}
	keyPEM, err := userfile.Read(filepath.Join(dir, CAKeyFile))
	if err != nil {
		return fail(err)
	}
	pair, err := credential.KeyPair(certPEM, keyPEM)
	if err != nil {
		return fail(fmt.Errorf("%s with %s: %w", filepath.Join(dir, CACertFile), CAKeyFile, err))
	}
	if err = credential.CheckDates(pair.Leaf); err == nil && !pair.Leaf.IsCA && pair.Leaf.Version >= 3 {
		err = errors.New("not a CA certificate: it lacks basicConstraints CA:TRUE")
	}
	if err != nil {
		return fail(fmt.Errorf("%s: %w", filepath.Join(dir, CACertFile), err))
	}
	return pair.Leaf, pair.PrivateKey, certPEM, nil
}

// NewGossipKey returns a new random key.
func NewGossipKey() []byte {
	key := make([]byte, gossipKeyLen)
	_, _ = rand.Read(key) // never fails
	return key
}

// EncodeGossipKey returns the key in base64, the format that ParseGossipKey reads.
func EncodeGossipKey(key []byte) string { return base64.StdEncoding.EncodeToString(key) }

// ParseGossipKey reads a key in base64; white space around it is ignored.
func ParseGossipKey(text string) ([]byte, error) {
	key, err := base64.StdEncoding.DecodeString(strings.TrimSpace(text))
	if err != nil {
		return nil, fmt.Errorf("gossip key: not base64 (%w): create one with `miwnode keygen`", err)
	}
	if err := (Config{GossipKey: key}).validateGossipKey(); err != nil || len(key) == 0 {
		return nil, fmt.Errorf("gossip key: has %d bytes, must have 16, 24 or 32: create one with `miwnode keygen`", len(key))
	}
	return key, nil
}

// WriteGossipKey writes a key to a new file with mode 0600. It never overwrites a file.
func WriteGossipKey(path string, key []byte) error {
	return writeNew(filepath.Dir(userpath.Resolve(path)), file{filepath.Base(path), []byte(EncodeGossipKey(key) + "\n")})
}

type file struct {
	name string
	data []byte
}

// writeNew creates all of the files or none, readable only by their owner.
func writeNew(dir string, files ...file) (err error) {
	dir = userpath.Resolve(dir)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("write %s: %w", files[0].name, err)
	}
	var written []string
	defer func() {
		if err != nil {
			for _, p := range written {
				_ = os.Remove(p) // created by this call
			}
		}
	}()
	for _, f := range files {
		path := filepath.Join(dir, f.name)
		h, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if errors.Is(err, fs.ErrExist) {
			return fmt.Errorf("write %s: refusing to overwrite it: move it away or choose another directory: %w", path, fs.ErrExist)
		}
		if err != nil {
			return fmt.Errorf("write %s: %w", path, err)
		}
		written = append(written, path)
		_, err = h.Write(f.data)
		if err := errors.Join(err, h.Sync(), h.Close()); err != nil {
			return fmt.Errorf("write %s: %w", path, err)
		}
	}
	return nil
}
