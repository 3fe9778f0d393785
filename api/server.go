package api

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/metric"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/config/credential"
	"github.com/miwnode/miwnode/internal/platform/loopback"
	"github.com/miwnode/miwnode/internal/platform/sockerr"
	"github.com/miwnode/miwnode/transport"
)

// SocketName is the name of the unix socket in a data directory.
const SocketName = "miw.sock"

// ServerConfig configures the listeners of a Server. The zero value has none.
type ServerConfig struct {
	// Socket, if set, is the path of a unix socket. The socket replaces a stale one. It
	// requires no token, so anyone who can connect to it has the whole API.
	Socket string
	// SocketGroup, if set, is the name or number of the socket's group. The process must be
	// in that group, or be root.
	SocketGroup string
	// SocketMode is the socket's mode. Connecting takes write permission. The default is
	// 0600, or 0660 with SocketGroup.
	//
	// If the socket's directory keeps out users whom the mode admits, NewServer gives them
	// search permission on it, and changes its group if need be. It fails instead if that
	// would expose another file in the directory.
	SocketMode fs.FileMode
	// Listen is a TCP host:port. Empty or "off" disables TCP.
	Listen string
	// TokenFile holds the tokens with the role admin, one per line. ReadTokenFile and
	// ClientTokenFile hold those of [WithReadToken] and [WithClientToken]. No token may be in
	// two files. [Server.Reload] reads the files again.
	//
	// If any of the three is set, TCP clients must send one of the tokens. Otherwise a loopback
	// listener serves only this process's user and root, apart from the probes and metrics, and checks
	// the Host header to keep out web browsers. Outside Linux it cannot tell the user, and refuses
	// worker code and backups instead.
	TokenFile, ReadTokenFile, ClientTokenFile string
	// TLSCert and TLSKey are PEM files; set both or neither. A renewal needs no restart. One
	// that is unreadable, expired or does not match its key is logged and ignored.
	TLSCert, TLSKey string
	// TLS serves the node's own certificate in place of TLSCert and TLSKey, so that
	// the API ignores every renewal that the node rejects.
	TLS *transport.TLS
	// Insecure allows other users without a token, and a non-loopback address without a token and TLS.
	Insecure bool
	// Logger receives errors that cannot be reported to clients. Nil discards them.
	Logger *slog.Logger
}

// Validate reports all configuration errors at once. Each names its field and suggests a fix.
func (c ServerConfig) Validate() error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if (c.TLSCert == "") != (c.TLSKey == "") {
		bad("TLSCert is %q and TLSKey is %q: give both or neither", c.TLSCert, c.TLSKey)
	} else if c.TLSCert != "" && c.TLS != nil {
		bad("TLS replaces TLSCert and TLSKey: remove it or them")
	}
	if _, err := c.loadTokens(new(tokenSet)); err != nil {
		errs = append(errs, err)
	}
	if _, err := c.socketAccess(); err != nil {
		errs = append(errs, err)
	}
	if strings.HasPrefix(c.Listen, "unix:") {
		bad("Listen is %q: it must be host:port or off; the socket in the data directory is always served", c.Listen)
	} else if c.tcp() {
		host, port, err := net.SplitHostPort(c.Listen)
		if err != nil {
			bad("Listen is %q: it must be host:port or off", c.Listen)
		} else if _, err := net.LookupPort("tcp", port); err != nil {
			bad("Listen is %q: %q is not a port", c.Listen, port)
		} else if !loopback.IsHost(host) && !c.Insecure && (!c.hasTokenFile() || !c.hasTLS()) {
			bad("Listen is %q, not loopback: it needs TokenFile, TLSCert and TLSKey, or Insecure", c.Listen)
		}
	}
	return errors.Join(errs...)
}

func (c ServerConfig) tcp() bool { return c.Listen != "" && c.Listen != "off" }

// Server serves one node's API on a unix socket and a TCP address.
type Server struct {
	cfg            ServerConfig
	name           string // what it serves, for logs and errors
	log            *slog.Logger
	base           context.Context // parent of every request's context
	cancelRequests context.CancelFunc
	cert           *credential.Reloader[tls.Certificate] // nil unless TLSCert is served
	tokens         *tokenSet                             // nil unless a token file is in use
	node           Node
	opts           []Option // of all handlers

	unix, tcp *endpoint // nil: none
	addr      atomic.Pointer[string]
}

// endpoint is a listener and its HTTP server.
type endpoint struct {
	server   *http.Server
	listener net.Listener // nil: not bound yet
}

// NewServer validates cfg and binds its listeners; Run serves them. A TCP port that is in use
// is not an error, because Run retries it. The node's data directory must already be locked,
// since any socket in it is assumed to be stale. opts apply to the handlers of both listeners.
// The tokens come from cfg.
func NewServer(n Node, cfg ServerConfig, opts ...Option) (*Server, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	s := &Server{cfg: cfg, name: "API", log: asynclog.Wrap(cfg.Logger)}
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
		opts = append(opts, WithMetrics(metric.Func(s.collectCertificate)))
		s.reportCertificate(n)
	}
	s.node, s.opts = n, slices.Clip(opts)
	local := newHandler(n, opts)
	if s.cfg.Socket != "" {
		access, err := s.cfg.socketAccess()
		if err != nil {
			return err
		}
		l, err := listenUnix(s.cfg.Socket, access)
		if err != nil {
			return err
		}
		s.unix = &endpoint{s.server(local), l}
	}
	if s.cfg.tcp() {
		h, err := s.tcpHandler()
		if err != nil {
			return err
		}
		if h.servesAnyUser() {
			h.warnNoToken("the HTTP API on "+s.cfg.Listen, "set --api-token-file or --api off")
			local.warnings = h.warnings
		}
		s.tcp = &endpoint{server: s.server(h)}
		if err := s.listenTCP(); err != nil && !sockerr.Is(err, syscall.EADDRINUSE) {
			return err
		}
	}
	if s.unix != nil {
		s.warnAboutSocket(local)
	}
	return nil
}

func (s *Server) server(h *handler) *http.Server {
	h.conns = newConnLimiter(h.maxConnections, s.log, h.streams, h.waiters)
	return &http.Server{
		Handler: afterHeader(h), ReadHeaderTimeout: 10 * time.Second, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 64 << 10,
		BaseContext: func(net.Listener) context.Context { return s.base }, ConnContext: ConnContext,
		ConnState: func(conn net.Conn, state http.ConnState) {
			trackHeaders(conn, state)
			h.conns.track(s.base, conn, state)
		},
		ErrorLog: slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
	}
}

// Handler returns the API for use in another HTTP server. It requires a token from the token
// files, as the TCP listener does, and fails if there is no such file. It must not be called
// concurrently with itself or with [Server.Reload].
func (s *Server) Handler() (http.Handler, error) {
	if !s.cfg.hasTokenFile() {
		return nil, errors.New("TokenFile is empty: the handler needs a token")
	}
	h, err := s.tcpHandler()
	if err != nil {
		return nil, err
	}
	return h, nil
}

// Addr returns the bound TCP host:port, or "" if none is bound.
func (s *Server) Addr() string {
	if addr := s.addr.Load(); addr != nil {
		return *addr
	}
	return ""
}

// Reload reads the token files, TLSCert and TLSKey again, and returns the files that have changed
// since the previous call. If a file is missing or invalid, or gains a token of another file, its
// previous contents stay in use and the error says why; the other files are still reloaded.
//
// A token that is no longer in any file is refused from then on. If a token is removed or changes
// its role, its requests in flight, such as event streams and waiting acquires, are cancelled.
func (s *Server) Reload() (changed []string, err error) {
	if changed, err = s.cert.Reload(); err != nil {
		err = fmt.Errorf("TLS of the API: %w", err)
	}
	if s.tokens == nil {
		return changed, err
	}
	files, tokenErr := s.cfg.loadTokens(s.tokens)
	return append(changed, files...), errors.Join(err, tokenErr)
}

// Close releases the listeners of a server on which Run is not called.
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

// Run serves until ctx is done, and then gives requests in flight up to two seconds to finish.
// Waiting acquires and event streams are cancelled.
func (s *Server) Run(ctx context.Context) error {
	defer asynclog.Flush(s.log)
	failed := make(chan error, 2)
	stop, cancel := context.WithCancel(ctx)
	defer cancel()
	var serving, closing sync.WaitGroup
	if s.unix != nil {
		serving.Go(func() { failed <- s.serve(s.unix) })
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
		_ = os.Remove(s.cfg.Socket) // a leftover socket is replaced at the next start
	}
	return err
}

// serve returns nil after Shutdown.
func (s *Server) serve(e *endpoint) error {
	if err := e.server.Serve(&meteredListener{e.listener, newBudget(headerBudget), s.node}); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve the %s on %s: %w", s.name, e.listener.Addr(), err)
	}
	return nil
}

// serveTCP serves TCP, after waiting for the port if it is in use.
func (s *Server) serveTCP(ctx context.Context) error {
	for logged := false; s.tcp.listener == nil; {
		err := s.listenTCP()
		switch {
		case err == nil:
			continue
		case !sockerr.Is(err, syscall.EADDRINUSE):
			return err
		case !logged:
			s.log.Warn(s.name+" port is in use; retrying every second", "addr", s.cfg.Listen, "error", err)
			logged = true
		}
		if syncutil.Sleep(ctx, time.Second) != nil {
			return nil
		}
	}
	s.log.Info(s.name+" listening", "addr", s.Addr())
	return s.serve(s.tcp)
}

func (s *Server) listenTCP() error {
	l, err := net.Listen("tcp", s.cfg.Listen)
	if err != nil {
		return fmt.Errorf("serve the %s on %s: %w", s.name, s.cfg.Listen, err)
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

// tcpHandler returns the handler for TCP. It requires a token or, on loopback without a token
// file, a loopback Host header and the node's own user.
func (s *Server) tcpHandler() (*handler, error) {
	opts := s.opts
	if s.cfg.hasTokenFile() && s.tokens == nil {
		tokens := new(tokenSet)
		if _, err := s.cfg.loadTokens(tokens); err != nil {
			return nil, err
		}
		s.tokens = tokens
	}
	if s.tokens != nil {
		opts = append(opts, func(h *handler) { h.tokens = s.tokens })
	} else if host, _, _ := net.SplitHostPort(s.cfg.Listen); loopback.IsHost(host) {
		opts = append(opts, func(h *handler) { h.onLoopback = true })
	}
	if s.cfg.Insecure {
		opts = append(opts, WithInsecure())
	}
	return newHandler(s.node, opts), nil
}
