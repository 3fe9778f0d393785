package uiserver

import (
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"net/http"
	"strings"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/dashboard"
)

// Link returns the URL that signs in the next browser. The code is in the fragment, which a
// browser does not send in requests.
func (s *Server) Link() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.link()
}

// link is Link for callers that hold s.mu.
func (s *Server) link() string {
	return "http://" + s.listener.Addr().String() + dashboard.Path + "#code=" + s.code
}

// signIn exchanges the code for the token.
func (s *Server) signIn(w http.ResponseWriter, r *http.Request) {
	var req struct {
		Code string `json:"code"`
	}
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 1<<10)).Decode(&req); err != nil {
		writeError(w, http.StatusBadRequest, fsm.CodeInvalidArgument, `the body must be {"code": "CODE"}: %v`, err)
		return
	}
	if !s.useCode(req.Code) {
		writeError(w, http.StatusUnauthorized, fsm.CodeUnauthenticated, "this link is wrong or has been used: open the last link in the terminal")
		return
	}
	writeJSON(w, http.StatusOK, map[string]string{"token": s.token})
}

// useCode reports whether code is the current one, and replaces it if so.
func (s *Server) useCode(code string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !equal(code, s.code) {
		return false
	}
	s.code = rand.Text()
	s.cfg.NewLink(s.link())
	return true
}

func (s *Server) signedIn(r *http.Request) bool {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	return strings.EqualFold(scheme, "Bearer") && equal(token, s.token)
}

func equal(a, b string) bool { return subtle.ConstantTimeCompare([]byte(a), []byte(b)) == 1 }
