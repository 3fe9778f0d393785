// Package uiserver serves the dashboard on a loopback address, for "miwnode ui" and "miwnode
// demo". It forwards the page's API requests to a node.
//
// Every local user can connect to a loopback port, so a browser must sign in. It exchanges the
// one-time code of a link for a token that only this server accepts. The token allows only the
// routes that the dashboard needs.
package uiserver

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/platform/loopback"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/internal/wire"
)

// DefaultAddr selects a free port.
const DefaultAddr = "127.0.0.1:0"

// Config configures a Server.
type Config struct {
	// Node returns the node for the next request. Once it returns another node, the reads in
	// progress are repeated there. It is called concurrently.
	Node func() *apiclient.Client
	// Token is the node's API token, if it needs one.
	Token string
	// Timeout limits the wait for the node's response. An open event stream has no limit.
	Timeout time.Duration
	// NewLink is called with the link that replaces one that a browser has used.
	NewLink func(link string)
}

// Server serves the dashboard and the part of the API that it uses.
type Server struct {
	cfg      Config
	listener net.Listener
	token    string // of all browsers that have signed in

	mu   sync.Mutex
	code string // of the unused link
}

// CheckAddr returns an error unless addr is a loopback address with a port.
func CheckAddr(addr string) error {
	host, port, err := net.SplitHostPort(addr)
	if err == nil {
		_, err = strconv.ParseUint(port, 10, 16)
	}
	if err != nil {
		return errors.New("it must be HOST:PORT, such as 127.0.0.1:7490")
	}
	if !loopback.IsHost(host) {
		return errors.New("it must be a loopback address; to use the dashboard from another machine, listen on 127.0.0.1:PORT and run ssh -L PORT:127.0.0.1:PORT HOST there")
	}
	return nil
}

// Listen binds addr, which must pass CheckAddr. Run serves and closes it.
func Listen(addr string, cfg Config) (*Server, error) {
	if err := CheckAddr(addr); err != nil {
		return nil, fmt.Errorf("the dashboard's address is %q: %w", addr, err)
	}
	listener, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("serve the dashboard: %w", err)
	}
	return &Server{cfg: cfg, listener: listener, token: rand.Text(), code: rand.Text()}, nil
}

// Run serves until ctx is done, and then closes all connections at once.
func (s *Server) Run(ctx context.Context) error {
	server := &http.Server{
		Handler: checkBrowser(s.routes()), ErrorLog: discardLog,
		ReadHeaderTimeout: 10 * time.Second, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 64 << 10,
	}
	defer server.Close()
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	if err := server.Serve(s.listener); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve the dashboard: %w", err)
	}
	return nil
}

// discardLog keeps the messages of net/http about lost connections off the terminal.
var discardLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug)

// checkBrowser refuses requests that other web sites make through the user's browser. The node
// cannot do that, because it sees neither the browser's Host nor its Origin. The port in Host may
// be that of a tunnel.
func checkBrowser(next http.Handler) http.Handler {
	origin := http.NewCrossOriginProtection()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !loopback.IsHostHeader(r.Host) {
			deny(w, "host %q is not allowed: use localhost or a loopback address", r.Host)
		} else if err := origin.Check(r); err != nil {
			deny(w, "requests from another origin are not allowed: %v", err)
		} else {
			next.ServeHTTP(w, r)
		}
	})
}

func deny(w http.ResponseWriter, format string, args ...any) {
	writeError(w, http.StatusForbidden, fsm.CodePermissionDenied, format, args...)
}

// writeError writes an error in the format of the API.
func writeError(w http.ResponseWriter, status int, code fsm.Code, format string, args ...any) {
	if status == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", "Bearer")
	}
	writeJSON(w, status, map[string]any{"error": wire.ErrorBody{Code: code.String(), Message: fmt.Sprintf(format, args...)}, "revision": 0})
}

func writeJSON(w http.ResponseWriter, status int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(body) // fails only if the browser is gone
}
