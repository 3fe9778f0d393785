package api

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"syscall"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/platform/sockerr"
	"github.com/miwnode/miwnode/node"
)

// maxHealthConnections is the default connection limit of a health server.
const maxHealthConnections = 64

var healthPaths = []string{"/healthz", "/readyz", "/servingz", "/metrics"}

// NewHealthServer binds the TCP address addr for probes and metric scrapers. Run
// serves /healthz, /readyz, /servingz and /metrics there over plain HTTP, without a token,
// and nothing else. [WithLogger], [WithMetrics] and [WithMaxConnections] apply.
// As with [NewServer], Run retries a port that is taken.
func NewHealthServer(n Node, addr string, opts ...Option) (*Server, error) {
	if addr == "" {
		return nil, errors.New("the health address is empty: it must be host:port")
	}
	h := newHealthHandler(n, opts)
	s := &Server{cfg: ServerConfig{Listen: addr}, node: n, name: "health endpoint", log: h.log.With("listener", "health")}
	s.base, s.cancelRequests = context.WithCancel(context.Background())
	s.tcp = &endpoint{server: s.server(h)}
	if err := s.listenTCP(); err != nil && !sockerr.Is(err, syscall.EADDRINUSE) {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// HealthHandler returns the routes of [NewHealthServer], for use in another HTTP server.
func HealthHandler(n Node, opts ...Option) http.Handler { return newHealthHandler(n, opts) }

// Metrics returns what the route /metrics of [HealthHandler] serves.
func Metrics(n Node, opts ...Option) node.Gatherer { return newHealthHandler(n, opts).gatherers }

func newHealthHandler(n Node, opts []Option) *handler {
	h := newHandler(n, append([]Option{WithMaxConnections(maxHealthConnections)}, opts...))
	h.tokens = new(tokenSet) // empty, so every client is treated as unauthenticated
	h.mux = http.NewServeMux()
	for _, rt := range routes {
		if slices.Contains(healthPaths, rt.path) {
			rt.public, rt.body = true, smallBody
			h.register(rt)
		}
	}
	h.mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		h.writeError(w, fsm.Errorf(fsm.CodeNotFound, "this address serves only GET /healthz, /readyz, /servingz and /metrics"), false)
	})
	return h
}
