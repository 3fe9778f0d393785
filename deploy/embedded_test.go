package deploy

import (
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestComposeEmbedded builds the README's program as a module of its own, runs it with
// compose.ephemeral.yaml, and replaces every container as compose-rollout.sh does.
func TestComposeEmbedded(t *testing.T) {
	t.Parallel()
	p := newProject(t)
	dir := t.TempDir()
	buildReadmeProgram(t, dir)
	dockerfile := strings.Replace(codeBlock(t, "../docs/deploy.md", "dockerfile"), "FROM miwnode", "FROM "+p.name, 1)
	write(t, filepath.Join(dir, "Dockerfile"), dockerfile)
	for _, version := range []string{"v1", "v2"} {
		image := p.name + "-app:" + version
		t.Cleanup(func() { _, _ = try(nil, "docker", "rmi", image) })
		p.docker("build", "--force-rm", "--network=none", "--label", "version="+version, "-t", image, dir)
	}
	p.configure(`environment: {MIW_LOG_FORMAT: json, MIW_LOG_LEVEL: debug, MIW_RENEW_INTERVAL: 500ms, MIW_BOOTSTRAP_GRANT_DELAY: 0s, GODEBUG: netdns=go}`)

	p.env = append(p.env, "MIW_IMAGE="+p.name+"-app:v1")
	p.compose("up", "-d")
	p.awaitHealthy()
	p.awaitWork()

	p.env = append(p.env, "MIW_IMAGE="+p.name+"-app:v2")
	for _, old := range p.containers() {
		p.scale(4)
		p.awaitHealthy()
		p.docker("stop", "-t", "60", old)
		if code := p.docker("inspect", "-f", "{{.State.ExitCode}}", old); code != "0" {
			t.Errorf("container %s exited with code %s", old, code)
		}
		p.remove(old)
		p.awaitWork()
	}
	for _, id := range p.containers() {
		if got := p.docker("inspect", "-f", "{{.Config.Labels.version}} {{.RestartCount}}", id); got != "v2 0" {
			t.Errorf("container %s has the version and restarts %q, want v2 0", id, got)
		}
	}

	p.logs.checkExclusive(t)
	for _, work := range []string{"run started", "scheduled run started"} {
		runs := p.logs.records(work)
		if !slices.ContainsFunc(runs, func(r record) bool { return r.source != runs[0].source }) {
			t.Errorf("the lease never moved: %+v", runs)
		}
	}
	due := p.logs.reports()
	if p.logs.repeatedReports() > 0 {
		t.Errorf("a report was written twice: %v", due)
	}
	span := int(due[len(due)-1]-due[0]) + 1
	if t.Logf("%d reports in %d seconds", len(due), span); soak && len(due) != span {
		t.Errorf("reports were skipped: %v", due)
	}
}

// codeBlock returns the first block of a page in the given language.
func codeBlock(t *testing.T, page, language string) string {
	t.Helper()
	m := regexp.MustCompile("(?ms)^```" + language + "\n(.*?)^```$").FindStringSubmatch(read(t, page))
	if m == nil {
		t.Fatalf("%s has no %s block", page, language)
	}
	return m[1]
}

// buildReadmeProgram builds dir/app in a new module, which can import only public packages.
// The edits are pairs of a text in the program and its replacement.
func buildReadmeProgram(t *testing.T, dir string, edits ...string) {
	buildReadmeProgramWith(t, "..", dir, edits...)
}

// buildReadmeProgramWith is buildReadmeProgram with the miwnode of another checkout.
func buildReadmeProgramWith(t *testing.T, checkout, dir string, edits ...string) {
	source := codeBlock(t, "../README.md", "go")
	for edit := range slices.Chunk(edits, 2) {
		source = replace(t, source, edit[0], edit[1])
	}
	checkout, err := filepath.Abs(checkout)
	if err != nil {
		t.Fatal(err)
	}
	const module = "github.com/miwnode/miwnode"
	write(t, filepath.Join(dir, "main.go"), source)
	write(t, filepath.Join(dir, "go.mod"), fmt.Sprintf("module example.com/app\n\nrequire %[1]s v0.0.0\n\nreplace %[1]s => %[2]q\n", module, checkout))
	write(t, filepath.Join(dir, "go.sum"), read(t, checkout+"/go.sum")) // spares the checksum database
	run(t, nil, "go", "mod", "edit", "-C", dir, "-go="+values(read(t, "../go.mod"), "go ")[0])
	if err := buildStatic(dir, "-mod=mod", "-o", "app", "."); err != nil {
		t.Fatal(err)
	}
}

// awaitHealthy waits until the image's health check passes in every container.
func (p *project) awaitHealthy() {
	p.t.Helper()
	p.await("healthy containers", func() error {
		out := p.docker(append([]string{"inspect", "-f", "{{.State.Health.Status}}"}, p.containers()...)...)
		if slices.ContainsFunc(strings.Fields(out), func(status string) bool { return status != "healthy" }) {
			return errors.New(out)
		}
		return nil
	})
}

// awaitWork waits until the program has sent another mail and written another report.
func (p *project) awaitWork() {
	p.t.Helper()
	count := func() (mails, reports int) {
		p.remember()
		return len(p.logs.mails()), len(p.logs.reports())
	}
	mails, reports := count()
	p.await("the work to continue", func() error {
		if m, r := count(); m == mails || r == reports {
			return fmt.Errorf("%d more mails and %d more reports", m-mails, r-reports)
		}
		return nil
	})
}
