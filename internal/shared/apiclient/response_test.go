package apiclient

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

func connectTo(t *testing.T, addr string) *Client {
	t.Helper()
	c, err := New(addr, "")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.HTTP.CloseIdleConnections)
	return c
}

func TestResponsesOfProxies(t *testing.T) {
	const isJSON, isHTML = "Content-Type: application/json", "Content-Type: text/html"
	for _, tc := range []struct {
		status             int
		header, body, want string
		uncertain          bool
	}{
		{200, isJSON, `{"revision":1}`, "<nil>", false},
		{204, "Miw-Revision: 1", "", "<nil>", false},
		{204, isHTML, "", "is not a miwnode", false},
		{200, isHTML, "", "is not a miwnode", false},
		{200, isHTML, "<p>Log in", "is not a miwnode", false},
		{200, isJSON, `{"ok":true}`, "is not a miwnode", false},
		{301, "Location: /v1/other", "", `redirects to "/v1/other"`, false},
		{307, "Location: /v1/other", "", `redirects to "/v1/other"`, false},
		{404, isHTML, "<p>", "check the address and its path prefix", false},
		{503, isJSON, `{"error":{"code":"no_quorum"}}`, "no_quorum", false},
		{200, isJSON, "", "cut off", true},
		{200, isJSON, `{"revision":1`, "cut off", true},
		{409, isJSON, `{"error":{"code":"lease_held"`, "cut off", true},
		{408, isHTML, "", "a proxy responded with 408", true},
		{429, isHTML, "", "a proxy responded with 429", true},
		{502, isHTML, "<p>", "a proxy responded with 502", true},
		{503, "Content-Type: text/plain", "no healthy upstream", "no healthy upstream", true},
	} {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			name, value, _ := strings.Cut(tc.header, ": ")
			w.Header().Set(name, value)
			w.WriteHeader(tc.status)
			fmt.Fprint(w, tc.body)
		}))
		for _, out := range []any{nil, &struct{}{}} {
			_, err := connectTo(t, s.URL).Do(t.Context(), Request{Method: "POST", Path: "/v1/write"}, out)
			e, unreachable := errors.AsType[*UnreachableError](err)
			if !strings.Contains(fmt.Sprint(err), tc.want) || (unreachable && e.Sent) != tc.uncertain {
				t.Errorf("%+v into %T: got %T: %v", tc, out, err, err)
			}
		}
		s.Close()
	}
}

func TestHTTP2IsNotOffered(t *testing.T) {
	offered := make(chan []string, 1)
	s := httptest.NewUnstartedServer(nil)
	s.TLS = &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		offered <- hello.SupportedProtos
		return nil, nil
	}}
	s.StartTLS()
	defer s.Close()
	_, _ = connectTo(t, s.URL).Do(t.Context(), Request{}, nil) // the certificate is not trusted
	if got := fmt.Sprint(<-offered); strings.Contains(got, "h2") {
		t.Errorf("the client offers %s", got)
	}
}

func TestHungHandshakeEndsWithItsRequest(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	c := connectTo(t, "https://"+l.Addr().String())
	ctx, cancel := context.WithCancel(t.Context())
	go c.Do(ctx, Request{}, nil)
	conn, err := l.Accept()
	cancel()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(8 * time.Second)) // less than handshakeTimeout
	if _, err := io.Copy(io.Discard, conn); err != nil {
		t.Errorf("the connection stays open: %v", err)
	}
}

func TestRedirects(t *testing.T) {
	target := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"revision":1}`) }))
	defer target.Close()
	for _, tc := range []struct {
		start    func(http.Handler) *httptest.Server
		method   string
		status   int
		to       string
		followed bool
	}{
		{httptest.NewServer, "POST", 307, target.URL + "/v1/call", true},
		{httptest.NewServer, "POST", 308, target.URL + "/new/v1/call", true},
		{httptest.NewServer, "GET", 301, target.URL + "/v1/call", true},
		{httptest.NewServer, "POST", 301, target.URL + "/v1/call", false},
		{httptest.NewServer, "DELETE", 302, target.URL + "/v1/call", false},
		{httptest.NewServer, "POST", 307, target.URL + "/v1/call?other", false},
		{httptest.NewServer, "GET", 302, target.URL + "/login", false},
		{httptest.NewServer, "POST", 307, "/old/v1/call", false}, // a loop
		{httptest.NewTLSServer, "POST", 307, target.URL + "/v1/call", false},
	} {
		s := tc.start(http.RedirectHandler(tc.to, tc.status))
		c := connectTo(t, s.URL+"/old")
		c.HTTP.Transport = s.Client().Transport
		_, err := c.Do(t.Context(), Request{Method: tc.method, Path: "/v1/call"}, nil)
		if (err == nil) != tc.followed || err != nil && !strings.Contains(err.Error(), "redirects to") {
			t.Errorf("%s, %d from %s to %s: got %v", tc.method, tc.status, s.URL, tc.to, err)
		}
		s.Close()
	}
}
