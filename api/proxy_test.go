package api_test

import (
	"testing"

	"github.com/miwnode/miwnode/api"
)

func TestNameInQuery(t *testing.T) {
	s := serve(t, startReady(t))
	const body = `{"workloads":[]}`
	s.call("PUT", "/v1/groups/-?name=a", body, "Idempotency-Key", "k").ok(200)
	s.call("GET", "/v1/groups/a", "").ok(200)
	s.call("GET", "/v1/groups/-", "").refused(404, "not_found")
	s.call("PUT", "/v1/groups/-?name=b", body, "Idempotency-Key", "k").refused(400, "invalid_argument")
	s.call("DELETE", "/v1/groups/b?name=a", "").refused(400, "invalid_argument")
	s.call("DELETE", "/v1/groups/-?name=", "").refused(400, "invalid_argument")
}

func TestOriginBehindAProxy(t *testing.T) {
	const origin, body = "http://proxy.example", `{"workloads":[]}`
	n := startReady(t)
	headers := func(more ...string) []string {
		return append(more, "Origin", origin, "Authorization", "Bearer secret")
	}
	s := serve(t, n, api.WithToken("secret"))
	s.call("PUT", "/v1/groups/g", body, headers("Miw-Origin", origin)...).ok(200)
	s.call("PUT", "/v1/groups/g", body, headers()...).refused(403, "permission_denied")
	s.call("PUT", "/v1/groups/g", body, headers("Miw-Origin", origin, "Sec-Fetch-Site", "cross-site")...).refused(403, "permission_denied")
	serve(t, n).call("PUT", "/v1/groups/g", body, headers("Miw-Origin", origin)...).refused(403, "permission_denied")
}
