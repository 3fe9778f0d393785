package api_test

import (
	"errors"
	"log"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/api"
)

func TestHandler_WarnsWithoutToken(t *testing.T) {
	n := startReady(t)
	defer log.SetOutput(log.Writer())
	for _, token := range []string{"", "0123456789abcdef"} {
		var logged strings.Builder
		log.SetOutput(&logged) // where slog.Default writes
		s := serveHandler(t, n, api.Handler(n, api.WithToken(token), api.WithInsecure()))
		status := s.call("GET", "/v1/status", "", "Authorization", "Bearer "+token).ok(200)
		for _, text := range []string{logged.String(), string(status.raw)} {
			if strings.Contains(text, "has no token") != (token == "") {
				t.Errorf("with token %q: %q", token, text)
			}
		}
	}
}

type joiningNode struct{ api.Node }

func (n joiningNode) ReadyErr() error   { return errors.New("joining cluster " + n.Status().ClusterID) }
func (n joiningNode) ServingErr() error { return n.ReadyErr() }

func TestHandler_ProbeHidesClusterID(t *testing.T) {
	n := startReady(t)
	s := serve(t, joiningNode{n}, api.WithToken("secret"))
	s.call("GET", "/readyz", "", "Authorization", "Bearer secret").refused(503, "not_ready", n.ClusterID())
	s.call("GET", "/servingz", "").refused(503, "not_ready", "joining")
	if a := s.call("GET", "/readyz", "").refused(503, "not_ready", "joining"); strings.Contains(string(a.raw), n.ClusterID()) {
		t.Errorf("a caller without the token got %s", a.raw)
	}
}
