package api_test

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
)

// tokenOf returns the token that these tests give to a role.
func tokenOf(role string) string { return role + "-0123456789abcdef" }

func asRole(role string, more ...string) []string {
	return append([]string{"Authorization", "Bearer " + tokenOf(role)}, more...)
}

func serveRoles(t *testing.T, n api.Node) *testAPI {
	return serve(t, n, api.WithToken(tokenOf("admin")), api.WithReadToken(tokenOf("read")), api.WithClientToken(tokenOf("client")))
}

// routeRoles lists who may call each route. The role none has no valid token.
var routeRoles = map[string]string{
	"GET /healthz":   "admin read client none",
	"GET /servingz":  "admin read client none",
	"GET /readyz":    "admin read client none",
	"GET /v1/access": "admin read client none",
	"GET /metrics":   "admin read",

	"GET /v1/status":            "admin read client",
	"GET /v1/members":           "admin read",
	"DELETE /v1/members/{id}":   "admin",
	"POST /v1/rejoin":           "admin",
	"POST /v1/upgrade/finalize": "admin",
	"POST /v1/leave":            "admin",
	"POST /v1/raft/step-down":   "admin",
	"GET /v1/backup":            "admin",

	"GET /v1/instances":                "admin read",
	"POST /v1/instances/{id}/drain":    "admin",
	"POST /v1/instances/{id}/undrain":  "admin",
	"POST /v1/instances/{id}/cordon":   "admin",
	"POST /v1/instances/{id}/uncordon": "admin",

	"POST /v1/sessions":                "admin client",
	"GET /v1/sessions/{id}/watch":      "admin client",
	"POST /v1/sessions/{id}/keepalive": "admin client",
	"DELETE /v1/sessions/{id}":         "admin client",

	"GET /v1/leases":           "admin read client",
	"POST /v1/leases/acquire":  "admin client",
	"POST /v1/batch":           "admin client",
	"POST /v1/leases/release":  "admin client",
	"POST /v1/leases/stuck":    "admin client",
	"POST /v1/leases/transfer": "admin",
	"POST /v1/leases/revoke":   "admin",

	"GET /v1/checkpoints":    "admin read client",
	"PUT /v1/checkpoints":    "admin client",
	"DELETE /v1/checkpoints": "admin",

	"GET /v1/groups":                "admin read client",
	"GET /v1/groups/{name}":         "admin read client",
	"PUT /v1/groups/{name}":         "admin client",
	"DELETE /v1/groups/{name}":      "admin",
	"POST /v1/groups/{name}/join":   "admin client",
	"POST /v1/groups/{name}/leave":  "admin client",
	"POST /v1/groups/{name}/loads":  "admin client",
	"POST /v1/groups/{name}/move":   "admin",
	"POST /v1/groups/{name}/pin":    "admin",
	"POST /v1/groups/{name}/unpin":  "admin",
	"POST /v1/groups/{name}/pause":  "admin",
	"POST /v1/groups/{name}/resume": "admin",
	"GET /v1/groups/{name}/why":     "admin read",
	"POST /v1/singletons/move":      "admin",
	"POST /v1/singletons/pause":     "admin",
	"POST /v1/singletons/resume":    "admin",
	"GET /v1/singletons/why":        "admin read",
	"POST /v1/groups/{name}/plan":   "admin read",

	"POST /v1/workers":               "admin",
	"GET /v1/workers":                "admin read",
	"GET /v1/workers/{id}":           "admin read",
	"GET /v1/workers/{id}/logs":      "admin",
	"DELETE /v1/workers/{id}":        "admin",
	"POST /v1/workers/{id}/start":    "admin",
	"POST /v1/workers/{id}/stop":     "admin",
	"POST /v1/workers/{id}/reload":   "admin",
	"POST /v1/workers/{id}/rollback": "admin",
	"PUT /v1/workers/{id}/tags":      "admin",
	"PUT /v1/artifacts":              "admin",

	"GET /v1/schedules":                 "admin read",
	"GET /v1/schedules/{name}":          "admin read",
	"DELETE /v1/schedules/{name}":       "admin",
	"POST /v1/schedules/{name}/trigger": "admin",

	"POST /v1/jobs/record": "admin client",
	"GET /v1/jobs":         "admin read client",

	"GET /v1/history":       "admin read",
	"GET /v1/events":        "admin read",
	"GET /v1/events/recent": "admin read",
}

var pathParameter = regexp.MustCompile(`\{\w+\}`)

func TestRoles_EveryRoute(t *testing.T) {
	t.Parallel()
	s := serveRoles(t, startReady(t))
	if served := api.Routes(); len(served) != len(routeRoles) {
		t.Errorf("%d routes are served, and %d are in routeRoles", len(served), len(routeRoles))
	}
	for _, route := range api.Routes() {
		allowed, listed := routeRoles[route]
		if !listed {
			t.Errorf("%s is not in routeRoles", route)
			continue
		}
		method, path, _ := strings.Cut(pathParameter.ReplaceAllString(route, "x"), " ")
		if path == "/v1/events" {
			path += "?timeout=10ms"
		}
		for _, role := range []string{"admin", "read", "client", "none"} {
			switch a := s.call(method, path, "", asRole(role)...); {
			case slices.Contains(strings.Fields(allowed), role):
				if a.status == 401 || a.status == 403 {
					t.Errorf("%s as %s: %s", route, role, a.raw)
				}
			case role == "none":
				a.refused(401, "unauthenticated")
			default:
				a.refused(403, "permission_denied", "has the role "+role, route, "use a token with the role "+strings.ReplaceAll(allowed, " ", " or "))
			}
		}
	}
}

// A client that reads only after it has sent its body still gets the refusal.
func TestRoles_RefusedUpload(t *testing.T) {
	t.Parallel()
	s := serveRoles(t, startNode(t, nil))
	conn, err := net.Dial("tcp", s.srv.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	req, _ := http.NewRequest("PUT", s.url+"/v1/artifacts", bytes.NewReader(make([]byte, 16<<20)))
	req.Header.Set("Authorization", "Bearer "+tokenOf("read"))
	if err := req.Write(conn); err != nil {
		t.Fatal(err)
	}
	if status, err := bufio.NewReader(conn).ReadString('\n'); status != "HTTP/1.1 403 Forbidden\r\n" {
		t.Errorf("got %q, %v", status, err)
	}
}

func TestRoles_Options(t *testing.T) {
	t.Parallel()
	n := startNode(t, nil)
	for name, c := range map[string]struct {
		opts []api.Option
		want string // the roles of the tokens a, r, c and of none
	}{
		"no token":           {nil, "admin admin admin admin"},
		"empty admin token":  {[]api.Option{api.WithToken("a"), api.WithToken("")}, "admin admin admin admin"},
		"all":                {[]api.Option{api.WithReadToken("r"), api.WithToken("a"), api.WithClientToken("c")}, "admin read client none"},
		"only read":          {[]api.Option{api.WithReadToken("r"), api.WithToken("")}, "none read none none"},
		"empty client token": {[]api.Option{api.WithClientToken("")}, "none none none none"},
		"shared token":       {[]api.Option{api.WithToken("a"), api.WithReadToken("a"), api.WithClientToken("c")}, "none none client none"},
	} {
		s := serve(t, n, c.opts...)
		var got []string
		for _, token := range []string{"a", "r", "c", ""} {
			got = append(got, s.call("GET", "/v1/access", "", "Authorization", "Bearer "+token).ok(200).text("role"))
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: got %v, want %s", name, got, c.want)
		}
	}
}

func TestClientRole_CannotTouchTheNodesWork(t *testing.T) {
	t.Parallel()
	n := startReady(t)
	s := serveRoles(t, n)
	call := func(method, path, body string) *response { return s.call(method, path, body, asRole("client")...) }
	session := call("POST", "/v1/sessions", `{"ttl": "1m", "instance": true}`).ok(201).text("session_id")
	join, workloads := fmt.Sprintf(`{"session_id": %q}`, session), `{"workloads": [{"key": "a"}]}`

	for _, group := range []string{"workers", "schedules"} {
		call("POST", "/v1/leases/acquire", acquireBody(group+"/a", session)).refused(403, "permission_denied", "role client", group+"/")
		call("PUT", "/v1/groups/"+group, workloads).refused(403, "permission_denied", group)
		call("POST", "/v1/groups/"+group+"/join", join).refused(403, "permission_denied", group)
		call("POST", "/v1/leases/acquire", acquireBody(group, session)).ok(200)
	}
	for _, key := range []string{"workers/a", "schedules/a", "miw/worker/a/runs"} {
		call("POST", "/v1/jobs/record", fmt.Sprintf(`{"key": %q}`, key)).refused(403, "permission_denied")
		call("POST", "/v1/jobs/record", tokenBody("mine", 1, "lease_key", key)).refused(403, "permission_denied")
	}
	s.call("POST", "/v1/leases/acquire", acquireBody("schedules/a", session), asRole("admin")...).ok(200)

	// A group is the clients' until a node joins it.
	call("PUT", "/v1/groups/g", workloads).ok(200)
	call("POST", "/v1/groups/g/join", join).ok(200)
	call("PUT", "/v1/groups/g", `{"workloads": [{"key": "b"}]}`).ok(200)
	own, _ := n.View().Instance(n.Status().InstanceID)
	if res, err := n.Propose(t.Context(), &fsm.JoinGroup{Group: "g", SessionId: own.ID, All: true, Embedded: true}); err != nil || fsm.ResultErr(res) != nil {
		t.Fatal(res, err)
	}
	call("PUT", "/v1/groups/g", workloads).refused(403, "permission_denied", "which node n1 runs")
	s.call("PUT", "/v1/groups/g", workloads, asRole("admin")...).ok(200)
}

func TestClientRole_IsChargedForItsWrites(t *testing.T) {
	t.Parallel()
	n := startReady(t)
	s := serveRoles(t, n)
	session := s.call("POST", "/v1/sessions", `{"ttl": "1m"}`, asRole("admin")...).ok(201).text("session_id")
	for _, role := range []string{"admin", "client"} {
		for _, write := range [][3]string{
			{"POST", "/v1/sessions", `{"ttl": "1m"}`},
			{"POST", "/v1/leases/acquire", acquireBody(role, session)},
			{"POST", "/v1/batch", batchBody(acquireItem(role+"-batch", session))},
			{"PUT", "/v1/groups/" + role, fmt.Sprintf(`{"workloads": [{"key": %q}]}`, role)},
		} {
			before := n.View().Usage().Budgets[1].Bytes
			s.call(write[0], write[1], write[2], asRole(role)...)
			if added := n.View().Usage().Budgets[1].Bytes - before; added > 0 != (role == "client") {
				t.Errorf("%s %s with the role %s adds %d bytes to the clients' share", write[0], write[1], role, added)
			}
		}
	}
}

func TestClientRole_HasItsOwnIdempotencyKeys(t *testing.T) {
	t.Parallel()
	s := serveRoles(t, startReady(t))
	open := func(role, key, body string) string {
		return s.call("POST", "/v1/sessions", body, asRole(role, "Idempotency-Key", key)...).ok(201).text("session_id")
	}
	key := strings.Repeat("k", 256)
	admin, client := open("admin", key, `{"ttl": "1m"}`), open("client", key, `{"ttl": "1m"}`)
	if client == admin {
		t.Error("the client got the session of admin")
	}
	if open("client", key, `{"ttl": "1m"}`) != client {
		t.Error("the client's retry opened another session")
	}
	open("client", "deploy", `{"ttl": "1m"}`)
	open("admin", "deploy", `{"ttl": "30s"}`)
}

func TestServer_RoleTokenFiles(t *testing.T) {
	t.Parallel()
	n, dir := startReady(t), t.TempDir()
	admin, read, client := filepath.Join(dir, "admin"), filepath.Join(dir, "read"), filepath.Join(dir, "client")
	write := func(path string, names ...string) {
		var text string
		for _, name := range names {
			text += tokenOf(name) + "\n"
		}
		writeTokens(t, path, text)
	}
	cfg := api.ServerConfig{Listen: "127.0.0.1:0", TokenFile: admin, ReadTokenFile: read, ClientTokenFile: client}
	write(admin, "a", "b")
	write(read, "r")
	write(client, "c", "r")
	if err := cfg.Validate(); err == nil || !strings.Contains(err.Error(), "ReadTokenFile ("+read+") and ClientTokenFile ("+client+") have the same token") {
		t.Errorf("a token in two files: %v", err)
	}
	write(client, "c")
	srv := runServer(t, n, cfg)
	s := &testAPI{t: t, node: n, url: "http://" + srv.Addr(), http: &http.Client{Transport: &http.Transport{}}}
	defer s.http.CloseIdleConnections()
	reload := func(wantRoles, wantErr string, wantChanged ...string) {
		t.Helper()
		changed, err := srv.Reload()
		if !slices.Equal(changed, wantChanged) || (err == nil) != (wantErr == "") || !strings.Contains(fmt.Sprint(err), wantErr) {
			t.Errorf("got %v, %v; want %v, %q", changed, err, wantChanged, wantErr)
		}
		var roles []string
		for _, name := range []string{"a", "b", "r", "c"} {
			roles = append(roles, s.call("GET", "/v1/access", "", asRole(name)...).text("role"))
		}
		if strings.Join(roles, " ") != wantRoles {
			t.Errorf("the roles are %v, want %s", roles, wantRoles)
		}
	}
	reload("admin admin read client", "")

	req, _ := http.NewRequestWithContext(t.Context(), "GET", s.url+"/v1/events", nil)
	req.Header.Set("Authorization", "Bearer "+tokenOf("b"))
	stream, err := s.http.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Body.Close()
	write(admin, "a")
	write(read, "r", "b")
	reload("admin read read client", "", admin, read)
	if _, err := io.ReadAll(stream.Body); err != nil {
		t.Errorf("the stream of the token that changed its role: %v", err)
	}

	// The file that gains a token of another one is ignored, and delays no removal.
	write(admin, "a", "r")
	write(read, "r")
	reload("admin none read client", "have the same token", read)

	// An invalid file keeps its tokens, which no other file can then take.
	write(admin, "b")
	write(read)
	write(client, "r")
	reload("none admin read client", "holds no token", admin)
}

func TestServer_WithoutAdminTokenFile(t *testing.T) {
	t.Parallel()
	n, dir := startReady(t), t.TempDir()
	file, socket := filepath.Join(dir, "token"), filepath.Join(dir, "s")
	writeTokens(t, file, oldToken)
	for _, cfg := range []api.ServerConfig{{ReadTokenFile: file}, {ClientTokenFile: file}} {
		t.Run("", func(t *testing.T) {
			cfg.Listen, cfg.Socket = "127.0.0.1:0", socket
			addr := "http://" + runServer(t, n, cfg).Addr()
			if err := statusOf(t, admin.Config{Addr: addr}); fsm.CodeOf(err) != fsm.CodeUnauthenticated {
				t.Errorf("without a token: %v", err)
			}
			if err := statusOf(t, admin.Config{Addr: addr, Token: oldToken}); err != nil {
				t.Errorf("with the token: %v", err)
			}
			local, err := admin.NewClient(admin.Config{Addr: socket, Token: oldToken})
			if err != nil {
				t.Fatal(err)
			}
			defer local.Close()
			if raw, err := local.Do(t.Context(), admin.Request{Method: "GET", Path: "/v1/access"}, nil); !strings.Contains(string(raw), `"admin"`) {
				t.Errorf("on the socket: %s, %v", raw, err)
			}
		})
	}
}
