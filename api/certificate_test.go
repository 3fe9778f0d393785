package api_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/transport"
)

// logLines sends each log line to a channel, or drops it.
type logLines chan string

func (l logLines) Write(p []byte) (int, error) {
	select {
	case l <- string(p):
	default:
	}
	return len(p), nil
}

func (l logLines) await(t *testing.T, text string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for line := ""; !strings.Contains(line, text); {
		select {
		case line = <-l:
		case <-ctx.Done():
			t.Fatalf("no log line with %q", text)
		}
	}
}

// A renewal that replaces the certificate before the key must not break the API.
func TestServer_CertificateRenewal(t *testing.T) {
	testenv.SkipSlow(t)
	dir := t.TempDir()
	in := func(name string) string { return filepath.Join(dir, name) }
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	check(transport.NewCA(dir))
	for _, name := range []string{"old", "new"} {
		check(transport.NewNodeCert(dir, name, []string{"127.0.0.1"}, in(name)))
	}
	log := make(logLines, 100)
	srv := runServer(t, startReady(t), api.ServerConfig{
		Listen: "127.0.0.1:0", TLSCert: in("old/node.crt"), TLSKey: in("old/node.key"), Logger: slog.New(slog.NewTextHandler(log, nil)),
	})
	ca, err := os.ReadFile(in("ca.crt"))
	check(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	client := http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}}
	serves := func(want string) {
		t.Helper()
		resp, err := client.Get("https://" + srv.Addr() + "/metrics")
		check(err)
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		check(err)
		if got := resp.TLS.PeerCertificates[0].Subject.CommonName; got != want {
			t.Errorf("got the %s certificate, want the %s one", got, want)
		}
		if !bytes.Contains(body, []byte(`miw_certificate_expiry_timestamp_seconds{certificate="api"}`)) {
			t.Error("no expiry metric")
		}
	}
	check(os.Rename(in("new/node.crt"), in("old/node.crt")))
	log.await(t, "cannot reload the API certificate")
	serves("old")
	check(os.Rename(in("new/node.key"), in("old/node.key")))
	log.await(t, "API certificate reloaded")
	serves("new")
}
