package route

import (
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
)

// envelopeHeader carries an envelope as "JSON.SIGNATURE", both in base64. It is part of the protocol
// between releases. Release 0.3.0 neither sends nor gets it.
const envelopeHeader = "Miw-Route-Request"

// envelope holds the parts of a request that forwarding changes, so that the receiver can restore
// them, and what the receiver needs to check that its middleware has not changed the body again.
type envelope struct {
	Unverified bool `json:",omitzero"` // see hop

	Proto, Host, RemoteAddr string
	ContentLength           int64       `json:",omitzero"`
	TransferEncoding        []string    `json:",omitzero"`
	Close                   bool        `json:",omitzero"`
	Header                  http.Header // the original values of the changed fields; nil if absent
	TLS                     *tlsState   `json:",omitzero"`
	Body                    *bodyInfo   `json:",omitzero"`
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
		Proto: req.Proto, Host: req.Host, RemoteAddr: req.RemoteAddr, Header: http.Header{},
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

// restore changes req back to what the first replica had, except for its body.
func (e *envelope) restore(req *http.Request) error {
	req.Proto, req.Host, req.RemoteAddr = e.Proto, e.Host, e.RemoteAddr
	req.ProtoMajor, req.ProtoMinor, _ = http.ParseHTTPVersion(e.Proto)
	req.ContentLength, req.TransferEncoding, req.Close, req.TLS = e.ContentLength, e.TransferEncoding, e.Close, nil
	for name, values := range e.Header {
		if req.Header[name] = values; values == nil {
			delete(req.Header, name)
		}
	}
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

// encode returns the value of envelopeHeader. The signature also covers that of hopHeader.
func (e *envelope) encode(key, hop string) string {
	raw, _ := json.Marshal(e) // it cannot fail
	text := base64.RawURLEncoding.EncodeToString(raw)
	return text + "." + sign(key, hop, text)
}

// decodeEnvelope returns nil unless value was encoded with the same key and hop.
func decodeEnvelope(value, key, hop string) (e *envelope) {
	text, signature, _ := strings.Cut(value, ".")
	if !hmac.Equal([]byte(signature), []byte(sign(key, hop, text))) {
		return nil
	}
	if raw, err := base64.RawURLEncoding.DecodeString(text); err != nil || json.Unmarshal(raw, &e) != nil {
		return nil
	}
	return e
}

func sign(key, hop, text string) string {
	mac := hmac.New(sha256.New, []byte(key))
	mac.Write([]byte(hop + "\n" + text))
	return base64.RawURLEncoding.EncodeToString(mac.Sum(nil))
}
