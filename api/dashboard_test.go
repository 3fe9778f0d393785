package api_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/api"
)

func TestHandler_ServesDashboard(t *testing.T) {
	n := startNode(t, nil)
	s := serveHandler(t, n, http.StripPrefix("/admin/miw", api.Handler(n, api.WithToken("secret"))))
	for _, request := range []string{"GET /admin/miw/ui/", "HEAD /admin/miw/ui/", "GET /admin/miw/ui"} {
		method, path, _ := strings.Cut(request, " ")
		if a := s.call(method, path, ""); a.status != 200 || a.header.Get("Content-Type") != "text/html; charset=utf-8" {
			t.Errorf("%s: %d %v", request, a.status, a.header)
		}
	}
	s.call("POST", "/admin/miw/ui/", "").refused(405, "not_found", "allowed methods: GET")

	health := serveHandler(t, n, api.HealthHandler(n))
	health.call("GET", "/ui/", "").refused(404, "not_found")
	health.call("GET", "/v1/access", "").refused(404, "not_found")
}
