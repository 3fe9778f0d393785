//go:build unix

package deploy

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"
)

// TestComposeDashboard opens the dashboard of both Compose files with the documented commands.
func TestComposeDashboard(t *testing.T) {
	for file, services := range map[string][]string{"compose.ephemeral.yaml": {"node"}, "compose.yaml": {"node1", "node2", "node3"}} {
		t.Run(file, func(t *testing.T) {
			p := newProject(t)
			p.configureFile(file, services, `environment: {GODEBUG: netdns=go}`)
			p.compose("up", "-d")
			p.await("the replicas to be ready", func() error { return p.ready(p.containers()) })

			script := replace(t, documented(t, "dashboard.md", "Compose")[0], "-q node1", "-q "+services[0])
			script = replace(t, script, "docker compose", strings.Join(p.command, " "))
			script = replace(t, script, "docker run", "docker run --name "+p.name)
			t.Cleanup(func() { _, _ = try(nil, "docker", "rm", "--force", p.name) })
			cmd := exec.CommandContext(t.Context(), "bash", "-ec", script)
			cmd.Env, cmd.SysProcAttr = append(os.Environ(), p.env...), &syscall.SysProcAttr{Setpgid: true}
			checkDashboard(t, http.DefaultTransport, startAndMatch(t, cmd, dashboardLink))
			if out, _ := try(nil, "docker", "logs", p.name); out != "" {
				t.Errorf("Docker has logged %q", out)
			}

			if err := syscall.Kill(-cmd.Process.Pid, syscall.SIGINT); err != nil {
				t.Fatal(err)
			}
			p.await("Ctrl-C to remove the container, and no replica's volume", func() error {
				if id := p.docker("ps", "-aq", "--filter", "name=^"+p.name+"$"); id != "" {
					return fmt.Errorf("container %s is left", id)
				}
				return p.ready(p.containers())
			})
		})
	}
}

const dashboardLink = `http://127\.0\.0\.1:\d+/ui/#code=\w+`

// startAndMatch starts a command that has the test's context, and returns the first match of a pattern in its output.
func startAndMatch(t *testing.T, cmd *exec.Cmd, pattern string) (match string) {
	t.Helper()
	out, err := os.Create(t.TempDir() + "/output")
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	cmd.Stdout, cmd.Stderr = out, out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	await(t, pattern, func() error {
		text := read(t, out.Name())
		if match = regexp.MustCompile(pattern).FindString(text[:strings.LastIndex(text, "\n")+1]); match == "" {
			return fmt.Errorf("the output is %q", text)
		}
		return nil
	})
	return match
}

// checkDashboard signs in with a link as the page does, and checks that nothing else gives access.
func checkDashboard(t *testing.T, transport http.RoundTripper, link string) {
	t.Helper()
	origin, code, _ := strings.Cut(link, "/ui/#code=")
	client := http.Client{Transport: transport, Timeout: time.Minute}
	expect := func(method, path, token, body string, status int, text string) []byte {
		t.Helper()
		req, err := http.NewRequest(method, origin+path, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		req.Close = true
		if token != "" {
			req.Header.Set("Authorization", "Bearer "+token)
		}
		resp, err := client.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		got, err := io.ReadAll(resp.Body)
		if err != nil || resp.StatusCode != status || !strings.Contains(string(got), text) {
			t.Fatalf("%s %s = %s %s, %v; want %d with %q", method, path, resp.Status, got, err, status, text)
		}
		return got
	}
	expect("GET", "/ui/", "", "", 200, "<!doctype html>")
	expect("POST", "/ui/session", "", `{"code": "wrong"}`, 401, "unauthenticated")
	var session struct{ Token string }
	signIn := fmt.Sprintf(`{"code": %q}`, code)
	if err := json.Unmarshal(expect("POST", "/ui/session", "", signIn, 200, "token"), &session); err != nil {
		t.Fatal(err)
	}
	expect("GET", "/v1/access", session.Token, "", 200, `"admin"`)
	expect("GET", "/v1/members", session.Token, "", 200, `"alive"`)
	expect("GET", "/v1/members", "", "", 401, "unauthenticated")
	expect("GET", "/v1/members", "wrong", "", 401, "unauthenticated")
	expect("POST", "/ui/session", "", signIn, 401, "has been used")
}
