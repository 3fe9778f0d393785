package deploy

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestCompose runs compose.ephemeral.yaml with a singleton added. Every look at the
// singleton checks that its runs did not overlap and that their tokens grew.
func TestCompose(t *testing.T) {
	t.Parallel()
	p := newProject(t)
	p.addSingleton()
	step := func(name string, replicas int, do func()) {
		t.Helper()
		began := time.Now()
		do()
		p.awaitSettled(replicas)
		t.Logf("%s: %v", name, time.Since(began).Round(100*time.Millisecond))
	}
	scale := func(replicas int) {
		t.Helper()
		step(fmt.Sprint("scale to ", replicas), replicas, func() { p.scale(replicas) })
	}

	step("up", 3, func() { p.compose("up", "-d") })
	if runs := p.runs(); len(runs) != 1 {
		t.Fatalf("the singleton ran %d times, want once", len(runs))
	}
	if user := p.docker("inspect", "-f", "{{.Config.User}}", p.owner()); user != "65532:65532" {
		t.Errorf("the container runs as %q", user)
	}
	p.await("the image's health check to pass", func() error {
		if status := p.docker("inspect", "-f", "{{.State.Health.Status}}", p.owner()); status != "healthy" {
			return errors.New(status)
		}
		return nil
	})

	step("kill and restart the owner", 3, func() {
		owner := p.owner()
		p.docker("kill", owner)
		p.docker("start", owner)
		p.await("the singleton to run again", func() error {
			if len(p.runs()) < 2 {
				return errors.New("no second run")
			}
			return nil
		})
		if p.remember(); strings.Contains(p.logs[owner], "waiting for its session to expire") {
			t.Error("the restart did not prove the old commands dead")
		}
	})

	replacements, peak := 1, 5
	if soak {
		replacements, peak = 12, 7
	}
	for range replacements {
		step("replace the owner", 3, func() {
			old := p.owner()
			p.scale(4)
			p.await("the new container to be ready", func() error { return p.ready(p.containers()) })
			p.docker("stop", "-t", "60", old)
			if code := p.docker("inspect", "-f", "{{.State.ExitCode}}", old); code != "0" {
				t.Errorf("exit code %s", code)
			}
			p.remove(old)
		})
	}
	scale(peak)
	scale(1)
	scale(3)
	if soak {
		step("kill and replace the owner", 3, func() { // takes a TTL
			owner := p.owner()
			p.docker("kill", owner)
			p.remove(owner)
			p.scale(3)
		})
	}

	checkpoint := func() string {
		out, _ := try(nil, "docker", "exec", p.containers()[0], "miwnode", "checkpoint", "get", "progress") // it may not exist
		return out
	}
	run(t, nil, "sh", "-c", "printf 42 | docker exec -i "+p.containers()[0]+" miwnode exec --key progress -- miwnode checkpoint set")
	step("restart", 3, func() { p.compose("restart") })
	step("recreate all at once", 3, func() {
		p.remember()
		p.compose("up", "-d", "--force-recreate")
	})
	if got := checkpoint(); got != "42" {
		t.Errorf("after a restart, the checkpoint is %q", got)
	}

	var before int
	step("down and up", 3, func() {
		p.remember()
		p.compose("down", "--volumes")
		before = len(p.runs())
		p.compose("up", "-d")
	})
	if runs := p.runs(); len(runs) != before+1 {
		t.Errorf("the singleton ran %d times in the new cluster, want once", len(runs)-before)
	}
	if got := checkpoint(); got != "" {
		t.Errorf("after a reset, the checkpoint is %q", got)
	}
}

// project is a Compose project with its own image and network.
type project struct {
	t        *testing.T
	name     string
	command  []string // Compose, with the project's name and files
	env      []string
	runsFile string
	logs     history // by container
	volumes  []string
}

func newProject(t *testing.T) *project {
	if runtime.GOOS != "linux" {
		t.Skip("needs a Docker engine on this machine's kernel")
	}
	if _, err := try(nil, "docker", "info"); err != nil {
		t.Skipf("needs Docker: %v", err)
	}
	p := &project{t: t, command: []string{"docker", "compose"}, logs: history{}}
	if _, err := try(nil, "docker", "compose", "version"); err != nil {
		if _, err := try(nil, "docker-compose", "version"); err != nil {
			t.Skipf("needs Docker Compose: %v", err)
		}
		p.command = []string{"docker-compose"}
	}
	name := "miwtest" + strings.ToLower(rand.Text()[:8])
	p.name = name
	t.Cleanup(func() { _, _ = try(nil, "docker", "rmi", name, name+"-empty") })
	p.docker("build", "--force-rm", "--network=none", "-t", name+"-empty", "--target=empty", buildDir) // tagged, so that it can be removed
	p.docker("build", "--force-rm", "--network=none", "-t", name, buildDir)
	p.env = []string{"MIW_IMAGE=" + name, "MIW_SECRET=" + run(t, nil, miwnode(), "keygen")}
	return p
}

// addSingleton configures the project to run testdata/singleton.
func (p *project) addSingleton() {
	t, dir := p.t, p.t.TempDir()
	if err := buildStatic(".", "-o", dir, "./testdata/singleton"); err != nil {
		t.Fatal(err)
	}
	p.runsFile = write(t, filepath.Join(dir, "runs"), "")
	if err := os.Chmod(p.runsFile, 0o666); err != nil {
		t.Fatal(err)
	}
	p.configure(`environment: {MIW_SINGLETON: job=/shared/singleton, MIW_BOOTSTRAP_GRANT_DELAY: 0s, GODEBUG: netdns=go}`,
		fmt.Sprintf(`volumes: ["%[1]s/runs:/shared/runs", "%[1]s/singleton:/shared/singleton:ro"]`, dir))
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("runs:\n%s", read(t, p.runsFile))
		}
	})
}

// configure adds lines to the service of compose.ephemeral.yaml, and takes the project down after the test.
func (p *project) configure(lines ...string) {
	p.configureFile("compose.ephemeral.yaml", []string{"node"}, lines...)
}

// configureFile is configure for the services of any Compose file.
func (p *project) configureFile(file string, services []string, lines ...string) {
	t := p.t
	override := "networks:\n  default: {internal: true}\nservices:\n"
	for _, service := range services {
		override += fmt.Sprintf("  %s:\n    %s\n", service, strings.Join(lines, "\n    "))
	}
	p.command = append(p.command, "-p", p.name, "-f", file, "-f", write(t, filepath.Join(t.TempDir(), "override.yaml"), override))
	t.Cleanup(func() {
		if p.remember(); t.Failed() {
			for id, log := range p.logs {
				t.Logf("container %s:\n%s", id, log)
			}
		}
		p.compose("down", "--volumes", "--timeout", "0")
		if slices.Sort(p.volumes); len(p.volumes) > 0 {
			p.docker(append([]string{"volume", "rm", "--force"}, slices.Compact(p.volumes)...)...)
		}
	})
}

func (p *project) docker(args ...string) string {
	p.t.Helper()
	return run(p.t, nil, append([]string{"docker"}, args...)...)
}

func (p *project) compose(args ...string) string {
	p.t.Helper()
	return run(p.t, p.env, slices.Concat(p.command, args)...)
}

func (p *project) scale(replicas int) {
	p.t.Helper()
	p.remember()
	p.compose("up", "-d", "--no-recreate", "--scale", fmt.Sprint("node=", replicas))
}

func (p *project) remove(container string) {
	p.t.Helper()
	p.remember()
	p.docker("rm", "--volumes", container)
}

// containers returns the short IDs, which are also the host names.
func (p *project) containers() []string {
	return strings.Fields(p.docker("ps", "-aq", "--filter", "label=com.docker.compose.project="+p.name, "--filter", "label=com.docker.compose.oneoff=False"))
}

// remember notes the logs and volumes of containers that may be removed next.
// Compose leaves the volumes behind when it scales down.
func (p *project) remember() {
	containers := p.containers()
	if len(containers) == 0 {
		return
	}
	for _, id := range containers {
		out, _ := exec.Command("docker", "logs", id).CombinedOutput()
		p.logs[id] = string(out)
	}
	names := p.docker(append([]string{"inspect", "-f", `{{range .Mounts}}{{if eq .Type "volume"}}{{.Name}} {{end}}{{end}}`}, containers...)...)
	p.volumes = append(p.volumes, strings.Fields(names)...)
}

// runs returns the host of each run of the singleton so far.
func (p *project) runs() (hosts []string) {
	p.t.Helper()
	var last uint64
	for line := range strings.Lines(read(p.t, p.runsFile)) {
		var token uint64
		var host string
		var alone bool
		if _, err := fmt.Sscan(line, &token, &host, &alone); err != nil || !alone || token <= last {
			p.t.Fatalf("run %q after token %d: want a larger token and no overlap (%v)", line, last, err)
		}
		last, hosts = token, append(hosts, host)
	}
	return hosts
}

func (p *project) owner() string {
	runs := p.runs()
	return runs[len(runs)-1]
}

func (p *project) ready(containers []string) error {
	for _, id := range containers {
		if _, err := try(nil, "docker", "exec", id, "miwnode", "health", "--ready"); err != nil {
			return err
		}
	}
	return nil
}

// awaitSettled waits until all replicas are ready, the voters are among them,
// and one of them runs the singleton.
func (p *project) awaitSettled(replicas int) {
	p.t.Helper()
	p.await(fmt.Sprint(replicas, " replicas to settle"), func() error {
		containers := p.containers()
		if len(containers) != replicas {
			return fmt.Errorf("containers: %v", containers)
		}
		if runs := p.runs(); len(runs) == 0 || !slices.Contains(containers, runs[len(runs)-1]) {
			return errors.New("the singleton does not run")
		}
		out, err := try(nil, "docker", "exec", containers[0], "miwnode", "status", "-o", "json")
		if err != nil {
			return err
		}
		var status struct{ Quorum struct{ Alive, Voters int } }
		if err := json.Unmarshal([]byte(out), &status); err != nil {
			return err
		}
		if q := status.Quorum; q.Alive != q.Voters || q.Voters < min(replicas, 3) || q.Voters > replicas {
			return fmt.Errorf("%d of %d voters alive", q.Alive, q.Voters)
		}
		return p.ready(containers)
	})
}

func (p *project) await(what string, check func() error) {
	p.t.Helper()
	await(p.t, what, check)
}
