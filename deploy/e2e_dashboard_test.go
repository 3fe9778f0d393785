//go:build e2e

package deploy

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"strings"
)

// testDashboard runs each of the documented commands in a terminal of its own.
func testDashboard(n *namespace) {
	n.install(3)
	port := "7490"
	if n.persistent() { // the manifests share a host
		port = "7491"
	}
	adapt := strings.NewReplacer("kubectl", "kubectl -n "+n.name, "POD", n.pods()[0].Name, "7490", port)
	var terminals []io.Writer
	start := func(command, pattern string) string {
		cmd := exec.CommandContext(n.t.Context(), "docker", "exec", "-i", n.host.container, "script", "-qfc", adapt.Replace(command), "/dev/null")
		terminal, err := cmd.StdinPipe()
		if err != nil {
			n.t.Fatal(err)
		}
		terminals = append(terminals, terminal)
		return startAndMatch(n.t, cmd, pattern)
	}
	commands := documented(n.t, "dashboard.md", "Kubernetes")
	link := start(commands[0], dashboardLink)
	start(commands[1], "Forwarding from 127.0.0.1")
	checkDashboard(n.t, containerLoopback(n.host.container), link)

	for _, terminal := range terminals {
		if _, err := io.WriteString(terminal, "\x03"); err != nil {
			n.t.Fatal(err)
		}
	}
	n.await("Ctrl-C to end the process in the pod", func() error {
		if out := n.sh("ps -e -o args"); strings.Contains(out, "ui --listen 127.0.0.1:"+port) {
			return fmt.Errorf("the processes are:\n%s", out)
		}
		return nil
	})
}

// containerLoopback sends requests to the loopback address of the named container. They must have Close set.
type containerLoopback string

func (c containerLoopback) RoundTrip(r *http.Request) (*http.Response, error) {
	var request bytes.Buffer
	if err := r.Write(&request); err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(r.Context(), "docker", "exec", "-i", string(c), "bash", "-ec", "exec 3<>/dev/tcp/127.0.0.1/"+r.URL.Port()+"; cat >&3; cat <&3")
	cmd.Stdin = &request
	out, err := cmd.CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("%w: %s", err, out)
	}
	return http.ReadResponse(bufio.NewReader(bytes.NewReader(out)), r)
}
