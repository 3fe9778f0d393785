package api_test

import "testing"

func TestDurationsInDays(t *testing.T) {
	t.Parallel()
	n := startReady(t)
	s := serve(t, n)
	s.call("GET", "/v1/leases?timeout=1d&consistency=bounded:1d", "").ok(200)
	s.call("POST", "/v1/sessions", `{"ttl": "1.5d"}`).refused(400, "invalid_argument", "ttl is 36h0m0s")
	s.call("POST", "/v1/instances/"+n.InstanceID()+"/cordon", `{"expires_in": "7d"}`).ok(202)
	s.call("GET", "/v1/leases?timeout=30", "").refused(400, "invalid_argument", "with a unit")
	s.call("POST", "/v1/sessions", `{"ttl": "30"}`).refused(400, "invalid_argument", "with a unit")
}
