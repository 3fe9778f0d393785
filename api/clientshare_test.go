package api_test

import "testing"

func TestClientRole_IsChargedToItsShare(t *testing.T) {
	t.Parallel()
	n := startReady(t)
	s := serveRoles(t, n)
	session := s.call("POST", "/v1/sessions", `{"ttl": "1m", "instance": true}`, asRole("admin")...).ok(201).text("session_id")
	for _, role := range []string{"admin", "client"} {
		for _, c := range []struct {
			method, path, body string
			status             int
		}{
			{"POST", "/v1/sessions", `{"ttl": "1m"}`, 201},
			{"POST", "/v1/leases/acquire", acquireBody(role, session), 200},
			{"PUT", "/v1/groups/" + role, `{"workloads": [{"key": "w"}]}`, 200},
			{"POST", "/v1/groups/" + role + "/join", `{"session_id": "` + session + `"}`, 200},
		} {
			before := n.View().Usage().Budgets[1].Bytes
			s.call(c.method, c.path, c.body, asRole(role)...).ok(c.status)
			if grown := n.View().Usage().Budgets[1].Bytes - before; (grown > 0) != (role == "client") {
				t.Errorf("%s %s as %s added %d bytes to the client's share", c.method, c.path, role, grown)
			}
		}
	}
}
