package deploy

import (
	"fmt"
	"strings"
	"testing"
)

// TestComposeRecovery checks that persistent replicas keep a checkpoint when Compose recreates
// them all at once, and through the documented recovery of one survivor.
func TestComposeRecovery(t *testing.T) {
	t.Parallel()
	p := newProject(t)
	p.configureFile("compose.yaml", []string{"node1", "node2", "node3"}, `environment: {GODEBUG: netdns=go}`)
	checkState := func() {
		t.Helper()
		p.awaitHealthy()
		p.await("the checkpoint on three replicas", func() error {
			var got []string
			for _, id := range p.containers() {
				out, _ := try(nil, "docker", "exec", id, "miwnode", "checkpoint", "get", "progress")
				got = append(got, out)
			}
			if strings.Join(got, " ") != "42 42 42" {
				return fmt.Errorf("got %q", got)
			}
			return nil
		})
	}
	p.compose("up", "-d")
	p.awaitHealthy()
	run(t, nil, "sh", "-c", "printf 42 | docker exec -i "+p.containers()[0]+" miwnode exec --key progress -- miwnode checkpoint set")

	p.compose("up", "-d", "--force-recreate")
	checkState()

	script := documented(t, "recovery.md", "Under Compose")[0]
	run(t, p.env, "bash", "-ec", strings.NewReplacer("docker compose", strings.Join(p.command, " "), "shop", p.name).Replace(script))
	checkState()
	if status := p.docker("exec", p.containers()[0], "miwnode", "status"); !strings.Contains(status, "\ngeneration  2\n") {
		t.Errorf("the cluster was not recovered:\n%s", status)
	}
}
