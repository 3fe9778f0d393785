package api_test

import (
	"context"
	"encoding/base64"
	"fmt"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node"
)

func checkpointBody(key string, token uint64, sequence int, value string) string {
	return fmt.Sprintf(`{"key":%q,"token":%d,"sequence":%d,"value":%q}`, key, token, sequence, base64.StdEncoding.EncodeToString([]byte(value)))
}

// want checks fields by their paths. An absent field is <nil>.
func (a *response) want(pathsAndValues ...any) *response {
	a.t.Helper()
	for i := 0; i < len(pathsAndValues); i += 2 {
		path, want := pathsAndValues[i].(string), fmt.Sprint(pathsAndValues[i+1])
		if got := fmt.Sprint(a.at(path)); got != want {
			a.t.Fatalf("%s: %s is %.200s, want %.200s", a.call, path, got, want)
		}
	}
	return a
}

func TestCheckpoints(t *testing.T) {
	t.Parallel()
	s := serve(t, startReady(t))
	session := s.session(`{"ttl": "1m"}`)
	take := func(key string) uint64 {
		return s.call("POST", "/v1/leases/acquire", acquireBody(key, session)).ok(200).number("token")
	}
	put := func(body string) *response { return s.call("PUT", "/v1/checkpoints", body) }
	get := func(query string) *response { return s.call("GET", "/v1/checkpoints?"+query, "").ok(200) }

	first := take("k")
	get("key=k").want("checkpoints", "[]")
	put(checkpointBody("k", first, 2, "two")).ok(200)
	put(checkpointBody("k", first, 2, "two")).ok(200)
	put(checkpointBody("k", first, 2, "other")).refused(412, "etag_mismatch")
	put(checkpointBody("k", first, 1, "delayed")).refused(412, "etag_mismatch")
	get("key=k").want("checkpoints.0.value", "dHdv", "checkpoints.0.size", 3, "checkpoints.0.token", first,
		"checkpoints.0.sequence", 2, "checkpoints.0.done", false).text("checkpoints.0.updated_at")

	s.call("POST", "/v1/leases/release", tokenBody("k", first, "session_id", session)).ok(200)
	put(checkpointBody("k", first, 3, "late")).refused(409, "stale_token")
	second := take("k")
	put(checkpointBody("k", first, 3, "late")).refused(409, "stale_token")
	put(fmt.Sprintf(`{"key":"k","token":%d,"done":true}`, second)).ok(200)
	get("key=k").want("checkpoints.0.value", "dHdv", "checkpoints.0.done", true)
	put(checkpointBody("k", second, 1, "")).ok(200)
	get("key=k").want("checkpoints.0.value", "", "checkpoints.0.size", 0)

	largest := strings.Repeat("\xff", 64<<10)
	put(checkpointBody("k", second, 2, largest)).ok(200)
	get("key=k").want("checkpoints.0.value", base64.StdEncoding.EncodeToString([]byte(largest)))
	put(checkpointBody("k", second, 3, largest+"x")).refused(400, "invalid_argument", "65537 bytes", "65536")

	for _, key := range []string{"once/a", "once/b"} {
		put(fmt.Sprintf(`{"key":%q,"token":%d,"done":true}`, key, take(key))).ok(200)
	}
	get("key=once/a").want("checkpoints.0.value", nil, "checkpoints.0.sequence", 0, "checkpoints.0.done", true)
	get("limit=1").want("checkpoints.0.size", 65536, "checkpoints.0.value", nil, "checkpoints.1", nil, "next", "k")
	get("prefix=once/&after=once/a").want("checkpoints.0.key", "once/b", "next", nil)

	s.call("DELETE", "/v1/checkpoints?key=once/a", "", "Idempotency-Key", "i").ok(204)
	s.call("DELETE", "/v1/checkpoints?key=once/a", "", "Idempotency-Key", "i").ok(204)
	s.call("DELETE", "/v1/checkpoints?key=once/b", "", "Idempotency-Key", "i").refused(400, "invalid_argument")
	s.call("DELETE", "/v1/checkpoints?key=once/a", "").refused(404, "not_found")
	get("prefix=once/").want("checkpoints.0.key", "once/b", "checkpoints.1", nil)

	for body, cause := range map[string]string{
		`{"key":"k","token":1,"sequence":1,"value":"not base64"}`: "value must be a string in standard base64",
		`{"key":"k","token":1,"sequence":1,"value":[1]}`:          "value must be a string in standard base64",
		`{"key":"k","token":1,"value":"eA=="}`:                    "sequence",
		`{"key":"k","token":1,"sequence":1,"done":true}`:          "done",
		`{"key":"k","sequence":1}`:                                "token",
		`{"token":1,"sequence":1}`:                                "key",
	} {
		put(body).refused(400, "invalid_argument", cause)
	}
	s.call("GET", "/v1/checkpoints?key=", "").refused(400, "invalid_argument", "key is empty")
	s.call("GET", "/v1/checkpoints?key=k&prefix=k", "").refused(400, "invalid_argument", "not both")
	s.call("DELETE", "/v1/checkpoints", "").refused(400, "invalid_argument", "key")
}

func TestCheckpoints_Roles(t *testing.T) {
	t.Parallel()
	s := serveRoles(t, startReady(t))
	session := s.call("POST", "/v1/sessions", `{"ttl": "1m"}`, asRole("admin")...).ok(201).text("session_id")
	write := func(role, key string) *response {
		token := s.call("POST", "/v1/leases/acquire", acquireBody(key, session), asRole("admin")...).ok(200).number("token")
		return s.call("PUT", "/v1/checkpoints", checkpointBody(key, token, 1, "two"), asRole(role)...)
	}
	read := func(role, query string) *response {
		return s.call("GET", "/v1/checkpoints?"+query, "", asRole(role)...)
	}

	write("client", "k").ok(200)
	write("client", "schedules/a").refused(403, "permission_denied", "schedules/")
	write("admin", "schedules/a").ok(200)
	read("client", "key=k").ok(200).want("checkpoints.0.value", "dHdv")
	for _, key := range []string{"schedules/a", "workers/a", "miw/a"} {
		read("client", "key="+key).refused(403, "permission_denied")
	}
	read("client", "prefix=schedules/").ok(200).want("checkpoints.0.size", 3, "checkpoints.0.value", nil)
	for _, key := range []string{"k", "schedules/a"} {
		read("read", "key="+key).ok(200).want("checkpoints.0.size", 3, "checkpoints.0.value", nil)
		read("admin", "key="+key).ok(200).want("checkpoints.0.value", "dHdv")
	}
}

// partitioned is a node that can only serve local reads.
type partitioned struct{ api.Node }

func (n partitioned) Read(ctx context.Context, c node.Consistency) (*fsm.View, node.Freshness, error) {
	if c != node.Local {
		return nil, node.Freshness{}, fsm.Errorf(fsm.CodeNoQuorum, "no leader")
	}
	return n.Node.Read(ctx, c)
}

func TestCheckpoints_LookupIsLinearizable(t *testing.T) {
	t.Parallel()
	s := serve(t, partitioned{startReady(t)})
	s.call("GET", "/v1/checkpoints?key=k", "").refused(503, "no_quorum")
	s.call("GET", "/v1/checkpoints?key=k&consistency=local", "").ok(200)
	s.call("GET", "/v1/checkpoints", "").ok(200)
}
