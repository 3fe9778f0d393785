package uiserver

import (
	"net/http"
	"path"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/dashboard"
)

// reads are the forwarded routes that change nothing.
var reads = []string{"GET /v1/", "POST /v1/groups/{name}/plan"}

// writes are the other forwarded routes. None of them can add code to the cluster.
var writes = []string{
	"POST /v1/instances/{id}/drain", "POST /v1/instances/{id}/undrain",
	"POST /v1/instances/{id}/cordon", "POST /v1/instances/{id}/uncordon",
	"POST /v1/groups/{name}/move", "POST /v1/groups/{name}/pin", "POST /v1/groups/{name}/unpin",
	"POST /v1/groups/{name}/pause", "POST /v1/groups/{name}/resume",
	"POST /v1/leases/transfer", "POST /v1/schedules/{name}/trigger",
	"POST /v1/singletons/move", "POST /v1/singletons/pause", "POST /v1/singletons/resume",
	"POST /v1/workers/{id}/start", "POST /v1/workers/{id}/stop", "POST /v1/workers/{id}/rollback",
}

func (s *Server) routes() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /{$}", http.RedirectHandler(dashboard.Path, http.StatusFound))
	mux.HandleFunc("GET "+dashboard.Path, dashboard.Serve)
	mux.HandleFunc("GET "+path.Clean(dashboard.Path), dashboard.Serve)
	mux.HandleFunc("POST "+dashboard.Path+"session", s.signIn)

	read, write, refuse := s.proxy(false), s.proxy(true), http.HandlerFunc(notForwarded)
	mux.HandleFunc("GET /v1/access", func(w http.ResponseWriter, r *http.Request) {
		if s.signedIn(r) {
			read.ServeHTTP(w, r)
			return
		}
		writeJSON(w, http.StatusOK, map[string]string{"role": "none", "sign_in": "link"})
	})
	for _, pattern := range reads {
		mux.Handle(pattern, s.restrict(read))
	}
	for _, pattern := range writes {
		mux.Handle(pattern, s.restrict(write))
	}
	mux.Handle("GET /v1/backup", s.restrict(refuse))
	mux.Handle("/", s.restrict(refuse))
	return mux
}

// restrict passes on the requests of browsers that have signed in.
func (s *Server) restrict(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case !s.signedIn(r):
			writeError(w, http.StatusUnauthorized, fsm.CodeUnauthenticated, "this browser has not signed in: open the last link in the terminal")
		case path.Clean(r.URL.Path) != r.URL.Path:
			// A proxy in front of the node might resolve an escaped ".." to another route.
			notForwarded(w, r)
		default:
			next.ServeHTTP(w, r)
		}
	})
}

func notForwarded(w http.ResponseWriter, r *http.Request) {
	deny(w, "%s %s is not available to the dashboard: use the command line or the node's API", r.Method, r.URL.Path)
}
