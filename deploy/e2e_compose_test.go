//go:build e2e

package deploy

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"
)

// TestE2ECompose kills and replaces containers of compose.ephemeral.yaml, with its real waits, and rolls out
// images with both Compose files.
func TestE2ECompose(t *testing.T) {
	dir := t.TempDir()
	buildReadmeProgram(t, dir, "@every 1s", "@every 5s")
	image := newProject(t)
	t.Run("rollout-ephemeral", func(t *testing.T) { testComposeRollout(t, dir, "ephemeral", "compose.ephemeral.yaml") })
	t.Run("rollout-persistent", func(t *testing.T) { testComposeRollout(t, dir, "persistent", "compose.yaml") })
	for name, l := range losses {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := &project{t: t, name: image.name + "-" + name, command: slices.Clone(image.command), env: image.env, logs: history{}}
			l.test(t, &composeReplicas{project: p, program: dir + "/app"})
		})
	}
}

// composeReplicas is the orchestrator of a Compose service.
type composeReplicas struct {
	*project
	program string
	paused  []string // these containers stay in DNS
}

func (c *composeReplicas) start(replicas, expect int) []string {
	c.configure(`entrypoint: [/app]`, fmt.Sprintf(`volumes: ["%s:/app:ro"]`, c.program),
		fmt.Sprintf(`environment: {MIW_BOOTSTRAP_EXPECT: "%d", MIW_LOG_FORMAT: json, MIW_LOG_LEVEL: debug, GODEBUG: netdns=go}`, expect))
	c.scale(replicas)
	began := time.Now()
	poll(c.t, "the work to begin", 3*time.Second, 3*time.Minute, func() error {
		if len(c.history().mails()) == 0 {
			return errors.New("no mail")
		}
		return c.ready(c.containers())
	})
	c.t.Logf("%s: work began after %v", c.t.Name(), time.Since(began).Round(time.Second))
	return c.containers()
}

func (c *composeReplicas) cli(replica, stdin, args string) (string, error) {
	return try(nil, "sh", "-c", fmt.Sprintf("printf %q | docker exec -i %s miwnode %s", stdin, replica, args))
}

func (c *composeReplicas) keepListed(replica string) (address string, unlist func()) {
	address = c.docker("inspect", "-f", "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", replica)
	c.docker("pause", replica)
	c.paused = append(c.paused, replica)
	return address, func() { c.kill(replica) }
}

func (c *composeReplicas) replace(victims []string, replicas int) []string {
	isPaused := func(id string) bool { return slices.Contains(c.paused, id) }
	c.kill(slices.DeleteFunc(slices.Clone(victims), isPaused)...)
	c.scale(replicas + len(c.paused))
	return slices.DeleteFunc(c.containers(), isPaused)
}

func (c *composeReplicas) kill(containers ...string) {
	c.docker(append([]string{"kill"}, containers...)...)
	for _, id := range containers {
		c.remove(id)
	}
}

func (c *composeReplicas) dnsLag() time.Duration { return 0 }

func (c *composeReplicas) restarted(replica string) bool {
	return c.docker("inspect", "-f", "{{.RestartCount}}", replica) != "0"
}

func (c *composeReplicas) history() history {
	c.remember()
	return c.logs
}
