//go:build e2e

package deploy

import (
	"slices"
	"strings"
	"testing"
)

// testComposeRollout runs the documented rollout with broken images, and then with a good one.
// dir has the README's program.
func testComposeRollout(t *testing.T, dir, mode, file string) {
	t.Parallel()
	p := newProject(t)
	dockerfile := replace(t, codeBlock(t, "../docs/deploy.md", "dockerfile"), "FROM miwnode", "FROM "+p.name) + "ENV MIW_CLUSTER_NAME=shop\n"
	for tag, line := range map[string]string{
		"v1": "", "v2": "LABEL version=2",
		"exits": "ENV MIW_SESSION_TTL=invalid", "unready": "ENV MIW_CLUSTER_NAME=other", "no-program": `ENTRYPOINT ["missing"]`,
	} {
		t.Cleanup(func() { _, _ = try(nil, "docker", "rmi", p.name+":"+tag) })
		p.docker("build", "--force-rm", "--network=none", "-t", p.name+":"+tag, "-f", write(t, t.TempDir()+"/Dockerfile", dockerfile+line), dir)
	}
	services := values(read(t, "../docs/deploy.md")+read(t, "../docs/ephemeral.md"), "./compose-rollout.sh "+mode)
	p.configureFile(file, services, `environment: {MIW_LOG_FORMAT: json, MIW_LOG_LEVEL: debug, MIW_BOOTSTRAP_GRANT_DELAY: 0s, GODEBUG: netdns=go}`)
	rollOut := func(tag, wait string) error {
		p.env = append(p.env, "MIW_IMAGE="+p.name+":"+tag, "COMPOSE="+strings.Join(p.command, " "), "WAIT="+wait)
		_, err := try(p.env, append([]string{"./compose-rollout.sh", mode}, services...)...)
		return err
	}
	running := func(tag string) []string {
		return slices.DeleteFunc(p.containers(), func(id string) bool {
			return p.docker("inspect", "-f", "{{.Config.Image}} {{.State.Status}}", id) != p.name+":"+tag+" running"
		})
	}
	stops := func(tag, cause string, left int) {
		t.Helper()
		if err := rollOut(tag, "10"); err == nil || !strings.Contains(err.Error(), cause) {
			t.Fatalf("the rollout of %s ended with %v, want %q", tag, err, cause)
		}
		if old := running("v1"); len(old) != left {
			t.Fatalf("the rollout of %s has left the old containers %v, want %d", tag, old, left)
		}
		p.awaitWork()
	}

	p.env = append(p.env, "MIW_IMAGE="+p.name+":v1")
	p.compose("up", "-d")
	p.awaitHealthy()
	p.awaitWork()
	replicas := &composeReplicas{project: p}
	if _, err := replicas.cli(p.containers()[0], "42", "exec --key progress -- miwnode checkpoint set"); err != nil {
		t.Fatal(err)
	}
	checkState := func() {
		t.Helper()
		if all := p.containers(); len(all) != 3 || len(running("v2")) != 3 {
			t.Fatalf("the containers are %v, want three that run v2", all)
		}
		awaitCheckpoint(t, replicas, p.containers())
		p.awaitWork()
		p.logs.checkExclusive(t)
	}

	down := strings.Fields(p.compose("ps", "-q", services[len(services)-1]))[0]
	p.docker("kill", down)
	stops("v2", "is not ready; repair", 2)
	p.docker("start", down)
	p.awaitHealthy()

	// This container is not a replica. The rollouts must neither wait for it nor remove it.
	leftover := p.name + "-leftover"
	t.Cleanup(func() { _, _ = try(nil, "docker", "rm", "--force", "--volumes", leftover) })
	p.compose("run", "-T", "--name", leftover, "--entrypoint", "miwnode", services[0], "version")

	if mode == "ephemeral" {
		for _, tag := range []string{"exits", "unready", "no-program"} {
			stops(tag, "did not become ready", 3)
		}
	} else {
		stops("exits", "did not become ready", 2)
		stops("no-program", "did not become ready", 2)
	}
	if err := rollOut("v2", ""); err != nil {
		t.Fatal(err)
	}
	checkState()
	p.docker("rm", "--volumes", leftover)

	if mode == "persistent" {
		for _, stop := range []string{"stop", "kill"} {
			p.compose(stop)
			p.remember()
			p.compose("down")
			p.compose("up", "-d")
			p.awaitHealthy()
			checkState()
		}
	}
}
