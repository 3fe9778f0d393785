package api_test

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/api"
)

// writeKeyPair writes a self-signed certificate and its key to one file.
func writeKeyPair(t *testing.T, path string, notBefore, notAfter time.Time) {
	t.Helper()
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	template := &x509.Certificate{NotBefore: notBefore, NotAfter: notAfter}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	both := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})...)
	if err := os.WriteFile(path, both, 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestMembers_Report(t *testing.T) {
	n := startReady(t)
	s := serve(t, n)
	var members *response
	waitUntil(t, n, "the lag is known", func() bool {
		members = s.call("GET", "/v1/members", "").ok(200)
		return members.at("members.0.lag") != nil
	})
	if members.number("members.0.lag") != 0 || members.text("members.0.release") != "(devel)" || strings.Contains(string(members.raw), "certificate") {
		t.Errorf("got %s, want lag 0, a release and no certificate", members.raw)
	}

	file, now := filepath.Join(t.TempDir(), "api.pem"), time.Now()
	expect := func(expires time.Time, expiring bool) {
		t.Helper()
		want := expires.UTC().Format(time.RFC3339)
		m := s.call("GET", "/v1/members", "").ok(200)
		if m.text("members.0.certificate_expires_at") != want || (m.at("members.0.certificate_expiring") == true) != expiring {
			t.Errorf("got %s, want the expiry %s and expiring: %v", m.raw, want, expiring)
		}
		status := s.call("GET", "/v1/status", "").ok(200)
		if strings.Contains(string(status.raw), "the API certificate is valid only until "+want) != expiring {
			t.Errorf("got %s, want a warning: %v", status.raw, expiring)
		}
	}
	writeKeyPair(t, file, now.Add(-100*time.Hour), now.Add(time.Hour))
	srv := runServer(t, n, api.ServerConfig{Listen: "127.0.0.1:0", TLSCert: file, TLSKey: file})
	expect(now.Add(time.Hour), true)
	writeKeyPair(t, file, now.Add(-time.Hour), now.Add(100*time.Hour))
	if _, err := srv.Reload(); err != nil {
		t.Fatal(err)
	}
	expect(now.Add(100*time.Hour), false)
}
