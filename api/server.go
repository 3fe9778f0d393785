package api

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/internal/asynclog"
	"github.com/miwnode/miwnode/internal/credential"
	"github.com/miwnode/miwnode/transport"
)

// SocketName is the unix socket's name in a data folder.
const SocketName = "miw.sock"

// ServerConfig says where a node's API is served. The zero value serves nowhere.
type ServerConfig struct {
	// Socket is the path of a unix socket; it is made for its owner alone
	// (0600), and a stale one is replaced. Empty: none.
	Socket string
	// Listen is a TCP host:port; empty or "off": none.
	Listen string
	// TokenFile holds the token that callers over TCP must send. Empty: none
	// is asked for, and web browsers are kept out by the names they call.
	TokenFile string
	// TLSCert and TLSKey are PEM files; both or none. A renewal needs no restart;
	// one that is unreadable, expired or does not match its key is logged and ignored.
	TLSCert, TLSKey string
	// TLS serves the node's own certificate in place of TLSCert and TLSKey, so that
	// the API ignores every renewal that the node rejects.
	TLS *transport.TLS
	// Insecure allows an address beyond loopback without token and TLS.
	Insecure bool
	// Logger takes what callers can't be told; nil discards it.
	Logger *slog.Logger
}

// Validate reports every fault of c at once, each naming its field and what would do.
func (c ServerConfig) Validate() error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if (c.TLSCert == "") != (c.TLSKey == "") {
		bad("TLSCert is %q and TLSKey is %q: give both or neither", c.TLSCert, c.TLSKey)
	} else if c.TLSCert != "" && c.TLS != nil {
		bad("TLS replaces TLSCert and TLSKey: remove it or them")
	}
	if c.TokenFile != "" {
		if _, err := ReadToken(c.TokenFile); err != nil {
			bad("TokenFile: %w", err)
		}
	}
	if c.tcp() {
		host, port, err := net.SplitHostPort(c.Listen)
		if err != nil {
			bad("Listen is %q: it must be host:port or off", c.Listen)
		} else if _, err := net.LookupPort("tcp", port); err != nil {
			bad("Listen is %q: %q is not a port", c.Listen, port)
		} else if !isLoopback(host) && !c.Insecure && (c.TokenFile == "" || !c.hasTLS()) {
			bad("Listen is %q, not loopback: it needs TokenFile, TLSCert and TLSKey, or Insecure", c.Listen)
		}
	}
	return errors.Join(errs...)
}

func (c ServerConfig) tcp() bool { return c.Listen != "" && c.Listen != "off" }

// Server serves one node's API on a unix socket and a TCP address.
type Server struct {
	cfg            ServerConfig
	log            *slog.Logger
	base           context.Context // of every call
	cancelRequests context.CancelFunc
	cert           *credential.Reloader[tls.Certificate] // nil unless TLSCert is served

	unix, tcp *endpoint // nil: none
	addr      atomic.Pointer[string]
}

// endpoint is one listener and what is served on it.
type endpoint struct {
	server   *http.Server
	listener net.Listener // nil: not bound yet
}

// NewServer checks cfg and binds what it names; Run serves it. A TCP port that
// is taken is no error: Run tries it again. The node's data folder must be
// locked by then: that is what makes a socket in it stale. The options are for
// the handlers of both; the token is that of the configuration.
func NewServer(n Node, cfg ServerConfig, opts ...Option) (*Server, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	s := &Server{cfg: cfg, log: asynclog.Wrap(cfg.Logger)}
	s.base, s.cancelRequests = context.WithCancel(context.Background())
	if err := s.bind(n, append([]Option{WithLogger(s.log)}, opts...)); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *Server) bind(n Node, opts []Option) (err error) {
	if s.cfg.tcp() && s.cfg.TLSCert != "" {
		if s.cert, err = credential.LoadKeyPair(s.cfg.TLSCert, s.cfg.TLSKey); err != nil {
			return fmt.Errorf("TLS of the API: %w", err)
		}
		opts = append(opts, WithMetrics(s.certificateMetrics()))
	}
	local := newHandler(n, opts)
	if s.cfg.Socket != "" {
		l, err := listenUnix(s.cfg.Socket)
		if err != nil {
			return err
		}
		s.unix = &endpoint{s.server(local), l}
	}
	if s.cfg.tcp() {
		h, err := s.tcpHandler(n, slices.Clip(opts))
		if err != nil {
			return err
		}
		if h.token == "" {
			h.warnNoToken("the HTTP API on "+s.cfg.Listen, "set --api-token-file or --api off")
			local.warnings = h.warnings
		}
		s.tcp = &endpoint{server: s.server(h)}
		if err := s.listenTCP(); err != nil && !errors.Is(err, syscall.EADDRINUSE) {
			return err
		}
	}
	return nil
}

func (s *Server) server(h *handler) *http.Server {
	h.conns = newConnLimiter(h.maxConnections, s.log)
	return &http.Server{
		Handler: h, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 64 << 10,
		BaseContext: func(net.Listener) context.Context { return s.base }, ConnContext: ConnContext,
		ConnState: func(conn net.Conn, state http.ConnState) { h.conns.track(s.base, conn, state) },
		ErrorLog:  slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
	}
}

// Addr is the bound TCP host:port, "" while there is none.
func (s *Server) Addr() string {
	if addr := s.addr.Load(); addr != nil {
		return *addr
	}
	return ""
}

// Close gives back what NewServer bound, for a server that is not run.
func (s *Server) Close() error {
	s.cancelRequests()
	for _, e := range []*endpoint{s.unix, s.tcp} {
		if e != nil && e.listener != nil {
			_ = e.listener.Close()
		}
	}
	if s.unix != nil {
		return os.Remove(s.cfg.Socket)
	}
	return nil
}

// Run serves until ctx ends, lets calls that are under way finish for at most
// two seconds, and returns. Waiting acquires and event streams are cut off.
func (s *Server) Run(ctx context.Context) error {
	defer asynclog.Flush(s.log)
	failed := make(chan error, 2)
	stop, cancel := context.WithCancel(ctx)
	defer cancel()
	var serving, closing sync.WaitGroup
	if s.unix != nil {
		serving.Go(func() { failed <- s.unix.serve() })
	}
	if s.tcp != nil {
		serving.Go(func() { failed <- s.serveTCP(stop) })
	}
	if s.cert != nil {
		serving.Go(func() { s.watchCertificate(stop) })
	}
	var err error
	select {
	case <-ctx.Done():
	case err = <-failed:
	}
	cancel()
	s.cancelRequests()
	grace, done := context.WithTimeout(context.Background(), 2*time.Second)
	defer done()
	for _, e := range []*endpoint{s.unix, s.tcp} {
		if e == nil {
			continue
		}
		closing.Go(func() {
			if e.server.Shutdown(grace) != nil {
				_ = e.server.Close()
			}
		})
	}
	closing.Wait()
	serving.Wait()
	if s.unix != nil {
		_ = os.Remove(s.cfg.Socket) // a socket that is left is stale and will be replaced
	}
	return err
}

// serve returns nil after Shutdown.
func (e *endpoint) serve() error {
	if err := e.server.Serve(e.listener); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve the API on %s: %w", e.listener.Addr(), err)
	}
	return nil
}

// serveTCP waits until the port is free, if it is not, and serves.
func (s *Server) serveTCP(ctx context.Context) error {
	for logged := false; s.tcp.listener == nil; {
		err := s.listenTCP()
		switch {
		case err == nil:
			continue
		case !errors.Is(err, syscall.EADDRINUSE):
			return err
		case !logged:
			s.log.Warn("the API's port is taken; it is tried again each second", "addr", s.cfg.Listen, "error", err)
			logged = true
		}
		pause := time.NewTimer(time.Second)
		select {
		case <-pause.C:
		case <-ctx.Done():
			pause.Stop()
			return nil
		}
	}
	s.log.Info("API served", "addr", s.Addr())
	return s.tcp.serve()
}

func (s *Server) listenTCP() error {
	l, err := net.Listen("tcp", s.cfg.Listen)
	if err != nil {
		return fmt.Errorf("serve the API on %s: %w", s.cfg.Listen, err)
	}
	addr := l.Addr().String()
	s.addr.Store(&addr)
	if s.cfg.hasTLS() {
		l = tls.NewListener(l, &tls.Config{
			GetCertificate: s.certificate,
			NextProtos:     []string{"http/1.1"}, MinVersion: tls.VersionTLS12,
		})
	}
	s.tcp.listener = l
	return nil
}

// tcpHandler is what is served over TCP: with a token, or for loopback names only.
func (s *Server) tcpHandler(n Node, opts []Option) (*handler, error) {
	if s.cfg.TokenFile != "" {
		token, err := ReadToken(s.cfg.TokenFile)
		if err != nil {
			return nil, err
		}
		opts = append(opts, WithToken(token))
	} else if host, _, _ := net.SplitHostPort(s.cfg.Listen); isLoopback(host) {
		opts = append(opts, withHosts(loopbackName))
	}
	return newHandler(n, opts), nil
}

// ReadToken reads a token file: one line of at least 16 printable characters.
func ReadToken(path string) (string, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return "", fmt.Errorf("token file: %w", err)
	}
	token := strings.TrimSpace(string(b))
	if len(token) < 16 {
		return "", fmt.Errorf("token file %s holds %d characters: a token needs at least 16 (miwnode keygen makes one)", path, len(token))
	}
	for _, r := range token {
		if r <= ' ' || r > '~' {
			return "", fmt.Errorf("token file %s must hold one line of printable ASCII without blanks", path)
		}
	}
	return token, nil
}

func isLoopback(host string) bool {
	if host == "localhost" {
		return true
	}
	ip, err := netip.ParseAddr(host)
	return err == nil && ip.IsLoopback()
}

// loopbackName tells whether a Host header names this machine by a name that no
// DNS server can point elsewhere and back.
func loopbackName(hostport string) bool {
	host, _, err := net.SplitHostPort(hostport)
	if err != nil {
		host = hostport
	}
	return isLoopback(strings.Trim(host, "[]"))
}
