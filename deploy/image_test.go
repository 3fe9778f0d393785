package deploy

import (
	"errors"
	"strings"
	"testing"
)

// TestImageNeedsVolume runs a persistent node from the image, whose user has forgotten to mount /data.
func TestImageNeedsVolume(t *testing.T) {
	t.Parallel()
	p := newProject(t)
	p.docker("network", "create", "--internal", p.name)
	t.Cleanup(func() {
		_, _ = try(nil, "docker", "rm", "--force", "--volumes", p.name)
		p.docker("network", "rm", p.name)
	})
	run(t, p.env, "docker", "run", "--detach", "--name", p.name, "--network", p.name,
		"-e", "MIW_SECRET", "-e", "MIW_BOOTSTRAP_EXPECT=1", p.name)
	if mounts := p.docker("inspect", "-f", "{{json .Mounts}}", p.name); mounts != "[]" {
		t.Fatalf("the image has given the container a volume: %s", mounts)
	}
	if driver := p.docker("info", "-f", "{{.Driver}}"); !strings.Contains(driver, "overlay") {
		t.Skipf("a node cannot recognize the writable layer of the storage driver %s", driver)
	}

	p.await("the node to refuse to start", func() error {
		if status := p.docker("inspect", "-f", "{{.State.Status}}", p.name); status != "exited" {
			return errors.New(status)
		}
		return nil
	})
	if log := run(t, nil, "sh", "-c", "docker logs "+p.name+" 2>&1"); !strings.Contains(log, "mount a volume there") {
		t.Errorf("the node has exited without asking for a volume:\n%s", log)
	}
}
