package api_test

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/api"
)

func TestServer_LocalUsers(t *testing.T) {
	n := startReady(t)
	const open = "GET /healthz,GET /readyz,GET /servingz,GET /metrics,GET /v1/access"
	const code = "GET /v1/backup,POST /v1/workers,POST /v1/workers/{id}/reload,POST /v1/workers/{id}/rollback,PUT /v1/artifacts"
	for name, c := range map[string]struct {
		user    error
		refuses func(route string) bool
	}{
		"the node's user": {nil, func(string) bool { return false }},
		"another user":    {errors.New("uid 7"), func(route string) bool { return !slices.Contains(strings.Split(open, ","), route) }},
		"not on Linux":    {errors.ErrUnsupported, func(route string) bool { return slices.Contains(strings.Split(code, ","), route) }},
	} {
		s := runServer(t, n, api.ServerConfig{Listen: "127.0.0.1:0"}, api.WithLocalUser(c.user))
		for _, route := range api.Routes() {
			method, path, _ := strings.Cut(route, " ")
			req, _ := http.NewRequestWithContext(t.Context(), method, "http://"+s.Addr()+path+"?unknown", nil) // so that nothing is changed
			req.Close = true
			resp, err := http.DefaultClient.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			body, _ := io.ReadAll(resp.Body)
			resp.Body.Close()
			if refused := resp.StatusCode == 403 && strings.Contains(string(body), "--api-token-file"); refused != c.refuses(route) || !refused && resp.StatusCode != 400 {
				t.Errorf("%s: %s: got %d %s", name, route, resp.StatusCode, body)
			}
		}
	}
}

// Tools such as nc close their side of the connection after the request.
func TestServer_OwnUserWithAHalfClosedConnection(t *testing.T) {
	conn, err := net.Dial("tcp", runServer(t, startReady(t), api.ServerConfig{Listen: "127.0.0.1:0"}).Addr())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_, err = io.WriteString(conn, "GET /v1/access HTTP/1.0\r\nHost: localhost\r\n\r\n")
	if err := errors.Join(err, conn.(*net.TCPConn).CloseWrite()); err != nil {
		t.Fatal(err)
	}
	if resp, err := io.ReadAll(conn); !strings.Contains(string(resp), `"admin"`) {
		t.Errorf("got %s, %v", resp, err)
	}
}

func TestHandler_WithoutATokenServesNoOtherHost(t *testing.T) {
	n := startReady(t)
	for want, opts := range map[int][]api.Option{403: nil, 200: {api.WithInsecure()}} {
		for _, from := range []string{"192.0.2.1:1234", "set by middleware"} {
			ctx := context.WithValue(t.Context(), http.LocalAddrContextKey, &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 8080})
			req, resp := httptest.NewRequestWithContext(ctx, "GET", "http://localhost/v1/workers", nil), httptest.NewRecorder()
			req.RemoteAddr = from
			if api.Handler(n, opts...).ServeHTTP(resp, req); resp.Code != want {
				t.Errorf("%s: got %d %s, want %d", from, resp.Code, resp.Body, want)
			}
		}
	}
}

// An adapter for another protocol, such as FastCGI, HTTP/3 or a serverless platform, gives no TCP address.
func TestHandler_WithoutATokenServesNoOtherTransport(t *testing.T) {
	h := api.Handler(startReady(t))
	for addr, want := range map[net.Addr]int{nil: 403, &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)}: 403, &net.UnixAddr{Name: "miw.sock"}: 200} {
		ctx := context.WithValue(t.Context(), http.LocalAddrContextKey, addr)
		resp := httptest.NewRecorder()
		if h.ServeHTTP(resp, httptest.NewRequestWithContext(ctx, "GET", "http://localhost/v1/workers", nil)); resp.Code != want {
			t.Errorf("%T: got %d %s, want %d", addr, resp.Code, resp.Body, want)
		}
	}
}

// socketHandler is api.Handler for requests that a test passes to it directly.
func socketHandler(n api.Node, opts ...api.Option) http.Handler {
	h := api.Handler(n, opts...)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), http.LocalAddrContextKey, &net.UnixAddr{})))
	})
}
