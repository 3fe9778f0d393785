package route

import (
	"bufio"
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/textproto"
	"path"
	"slices"
	"time"
)

// envelopeHeader carries a sealed envelope, or the ID of one that the receiver holds. It is part of the
// protocol between releases.
const envelopeHeader = "Miw-Route-Request"

// envelope holds the parts of a request that forwarding changes, so that the receiver can restore
// them, and what the receiver needs to check that its middleware has not changed the body again.
type envelope struct {
	Unverified bool          `json:",omitzero"` // see hop
	Mapping    mapping       `json:",omitzero"` // see hop
	Uptime     time.Duration // of the receiver, just before the request was sent
	Digest     []byte        // see digestOf

	// Only these fields of the header are restored. The others stay as the receiver's middleware leaves
	// them, because its handler may trust them.
	Changed   []string    // by forwarding
	Addresses []string    `json:",omitzero"` // they hold the client's address, as X-Real-IP does
	header    http.Header // their values; sent outside the JSON, because they need not be UTF-8

	Proto, Host, RemoteAddr string
	ContentLength           int64     `json:",omitzero"`
	TransferEncoding        []string  `json:",omitzero"`
	Close                   bool      `json:",omitzero"`
	TLS                     *tlsState `json:",omitzero"`
	Body                    *bodyInfo `json:",omitzero"`
}

// tlsState is a tls.ConnectionState.
type tlsState struct {
	Version, CipherSuite           uint16
	CurveID                        tls.CurveID
	DidResume                      bool
	ServerName, NegotiatedProtocol string
	Chains                         [][]byte // PeerCertificates and then VerifiedChains, each as concatenated DER
}

func newEnvelope(req *http.Request) *envelope {
	e := &envelope{
		Proto: req.Proto, Host: req.Host, RemoteAddr: req.RemoteAddr, Digest: digestOf(req), header: http.Header{},
		ContentLength: req.ContentLength, TransferEncoding: req.TransferEncoding, Close: req.Close,
	}
	if s := req.TLS; s != nil {
		e.TLS = &tlsState{s.Version, s.CipherSuite, s.CurveID, s.DidResume, s.ServerName, s.NegotiatedProtocol, nil}
		for _, chain := range append([][]*x509.Certificate{s.PeerCertificates}, s.VerifiedChains...) {
			var raw []byte
			for _, cert := range chain {
				raw = append(raw, cert.Raw...)
			}
			e.TLS.Chains = append(e.TLS.Chains, raw)
		}
	}
	return e
}

// saveHeader records what the receiver restores, if req is sent with the header out.
func (e *envelope) saveHeader(req *http.Request, out http.Header) {
	e.Changed = []string{"Content-Length"} // the transport may add it
	for name, values := range req.Header {
		if !slices.Equal(values, out[name]) {
			e.Changed, e.header[name] = append(e.Changed, name), values
		} else if holdsRemoteAddr(req, name) {
			e.Addresses, e.header[name] = append(e.Addresses, name), values
		}
	}
	for name := range out {
		if req.Header[name] == nil {
			e.Changed = append(e.Changed, name)
		}
	}
}

func holdsRemoteAddr(req *http.Request, name string) bool {
	host, _, _ := net.SplitHostPort(req.RemoteAddr)
	values := req.Header[name]
	return len(values) == 1 && (values[0] == req.RemoteAddr || values[0] == host)
}

// digestOf covers the method and the URL of req, in a form that survives their normalization by a proxy.
func digestOf(req *http.Request) []byte {
	u := forwardedURL(req, "")
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %q %s", req.Method, path.Clean("/"+u.Path), u.Query().Encode()))
	return sum[:]
}

// restore changes req back to what the first replica had, except for its body.
func (e *envelope) restore(req *http.Request) error {
	for _, name := range e.Addresses {
		if holdsRemoteAddr(req, name) { // a middleware has put the sender's address there
			req.Header[name] = e.header[name]
		}
	}
	for _, name := range e.Changed {
		removed := name == "X-Forwarded-For" && req.Header[name] == nil // by a middleware that distrusts it
		if delete(req.Header, name); e.header[name] != nil && !removed {
			req.Header[name] = e.header[name]
		}
	}
	req.Proto, req.Host, req.RemoteAddr = e.Proto, e.Host, e.RemoteAddr
	req.ProtoMajor, req.ProtoMinor, _ = http.ParseHTTPVersion(e.Proto)
	req.ContentLength, req.TransferEncoding, req.Close, req.TLS = e.ContentLength, e.TransferEncoding, e.Close, nil
	s := e.TLS
	if s == nil {
		return nil
	}
	req.TLS = &tls.ConnectionState{
		HandshakeComplete: true, Version: s.Version, CipherSuite: s.CipherSuite, CurveID: s.CurveID,
		DidResume: s.DidResume, ServerName: s.ServerName, NegotiatedProtocol: s.NegotiatedProtocol,
	}
	for i, raw := range s.Chains {
		chain, err := x509.ParseCertificates(raw)
		if err != nil {
			return fmt.Errorf("the client's certificate is invalid: %w", err)
		}
		if i == 0 {
			req.TLS.PeerCertificates = chain
		} else {
			req.TLS.VerifiedChains = append(req.TLS.VerifiedChains, chain)
		}
	}
	return nil
}

// seal encrypts e, because any field may be a secret that logs must not show. The result is valid only
// with the given value of hopHeader.
func (e *envelope) seal(key, hop string) string {
	var b bytes.Buffer
	_, _ = json.NewEncoder(&b).Encode(e), e.header.Write(&b) // they cannot fail
	b.WriteString("\r\n")
	return base64.RawURLEncoding.EncodeToString(newCipher(key).Seal(nil, nil, b.Bytes(), []byte(hop)))
}

// unseal returns nil unless value was sealed with the same key and hop.
func unseal(value, key, hop string) *envelope {
	raw, err := base64.RawURLEncoding.DecodeString(value)
	if err == nil {
		raw, err = newCipher(key).Open(nil, nil, raw, []byte(hop))
	}
	if err != nil {
		return nil
	}
	text, fields, _ := bytes.Cut(raw, []byte("\n"))
	header, err := textproto.NewReader(bufio.NewReaderSize(bytes.NewReader(fields), len(fields))).ReadMIMEHeader()
	e := &envelope{header: http.Header(header)}
	if err != nil || json.Unmarshal(text, e) != nil {
		return nil
	}
	return e
}

func newCipher(key string) cipher.AEAD {
	sum := sha256.Sum256([]byte(key))
	block, _ := aes.NewCipher(sum[:])              // the size is valid
	aead, _ := cipher.NewGCMWithRandomNonce(block) // the cipher is AES
	return aead
}
