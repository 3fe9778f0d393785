//go:build e2e

package deploy

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// kubeFiles is what a Kubernetes host is started from.
type kubeFiles struct {
	hostImage, binaries string
	helm                string
	image, archive      string // the name of the pods' images, without a tag, and the file that has them
}

// lateCrash edits the README's program so that it panics 25 s after it is ready.
var lateCrash = []string{
	`"log"`, `"log"; "time"`,
	"app.Main()", `go func() { <-app.Node().Ready(); time.Sleep(25 * time.Second); panic("bad release") }(); app.Main()`,
}

// continuous is slowDrain without the delay of the drain. The program starts after $START_DELAY.
var continuous = slices.Concat(slowDrain, []string{
	"left := 200", "left := 1", `"time"`, `"time"; "os"`,
	"app.Main()", `delay, _ := time.ParseDuration(os.Getenv("START_DELAY")); time.Sleep(delay); app.Main()`,
})

// brokenRelease edits the README's program so that it exits at once.
var brokenRelease = []string{"app.Main()", `log.Fatal("bad release")`}

// lastRelease returns the commit of the latest release.
func lastRelease(t *testing.T) string {
	words := strings.Fields(read(t, "../.ci/release"))
	return words[len(words)-1]
}

func buildKubeFiles(t *testing.T) kubeFiles {
	if version := run(t, nil, "docker", "info", "-f", "{{.CgroupVersion}}"); os.Geteuid() != 0 || version != "1" {
		t.Fatalf("user %d, cgroup v%s: this test needs root on a machine with cgroup v1", os.Geteuid(), version)
	}
	f := kubeFiles{
		hostImage: hostImage(t), binaries: kubeBinaries(t), helm: helmBinary(t),
		image: "miwtest" + strings.ToLower(rand.Text()[:8]), archive: filepath.Join(t.TempDir(), "images.tar"),
	}
	var images []string
	build := func(tag string, args ...string) {
		image := f.image + ":" + tag
		t.Cleanup(func() { _, _ = try(nil, "docker", "rmi", image) })
		run(t, nil, append([]string{"docker", "build", "--force-rm", "--network=none", "-t", image}, args...)...)
		images = append(images, image)
	}
	build("empty", "--target=empty", buildDir) // tagged, so that it can be removed
	build("plain", buildDir)
	dir := t.TempDir()
	write(t, filepath.Join(dir, "Dockerfile"), replace(t, codeBlock(t, "../docs/deploy.md", "dockerfile"), "FROM miwnode", "FROM "+f.image+":plain"))
	for tag, edits := range map[string][]string{"readme": nil, "next": continuous, "slow": slowDrain, "crash": lateCrash, "broken": brokenRelease} {
		// Starting many pods can stall the machine for seconds, and a shorter period would then skip runs.
		buildReadmeProgram(t, dir, append([]string{"@every 1s", "@every 5s"}, edits...)...)
		build(tag, dir)
	}
	buildReadmeProgram(t, dir, "@every 1s", "@every 5s")
	bare := write(t, filepath.Join(dir, "bare"), fmt.Sprintf(`FROM scratch
		COPY --from=%s:plain /usr/local/bin/miwnode /bin/
		COPY app /bin/
		ENTRYPOINT ["app"]`, f.image))
	build("bare", "-f", bare, dir)
	released := t.TempDir()
	run(t, nil, "../.ci/export-release", released)
	buildReadmeProgramWith(t, released, dir, "@every 1s", "@every 5s")
	build("released", dir)
	run(t, nil, "cp", filepath.Join(f.binaries, "pause"), filepath.Join(dir, "app"))
	build("pause", dir)
	if err := buildStatic("..", "-o", filepath.Join(dir, "app"), "deploy/testdata/adoption/main.go"); err != nil {
		t.Fatal(err)
	}
	for _, release := range []string{"0", "1", "2"} { // without the variables of the miwnode image
		write(t, filepath.Join(dir, "Dockerfile"), fmt.Sprintf(`FROM scratch
			COPY --from=%s:plain /usr/local/bin/miwnode /bin/
			COPY app /bin/
			USER 65532
			ENTRYPOINT ["app", %q]`, f.image, release))
		build("release"+release, dir)
	}
	run(t, nil, append([]string{"docker", "save", "-o", f.archive}, images...)...)
	return f
}

// kubeBinaries returns a directory in the user's cache with the programs of testdata/kube.
func kubeBinaries(t *testing.T) string {
	cache, err := os.UserCacheDir()
	if err != nil {
		t.Fatal(err)
	}
	source := run(t, nil, "sh", "-c", "cd testdata/kube && cat go.mod *.go */*.go")
	dir := fmt.Sprintf("%s/miwnode-e2e/kube-%.6x", cache, sha256.Sum256([]byte(source)))
	if _, err := os.Stat(dir); err != nil {
		// Inlining and debug information would add minutes to the build.
		install(t, dir, `
			cd testdata/kube
			export GOFLAGS= CGO_ENABLED=0 GOGC=600
			version=$(go list -m -f '{{.Version}}' k8s.io/kubernetes)
			go build -buildvcs=false -trimpath -gcflags='all=-l -dwarf=false' \
				-ldflags="-s -w -X k8s.io/component-base/version.gitVersion=$version" -o "$1.tmp/" ./...
			mv "$1.tmp" "$1"`, dir)
	}
	return dir
}

// kubeHost is a container with a one-node Kubernetes. It has no network besides that of its pods.
type kubeHost struct {
	kubeFiles
	container string
	state     string // mounted at /state
	api       http.Client
}

func startKubeHost(t *testing.T, files kubeFiles, dnsCache bool, featureGates ...string) *kubeHost {
	state, err := os.MkdirTemp("", "miwnode-kube") // t.TempDir is too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	h := &kubeHost{kubeFiles: files, container: filepath.Base(state), state: state}
	h.api.Timeout = time.Minute
	h.api.Transport = &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", state+"/api.sock")
	}}
	var background sync.WaitGroup
	t.Cleanup(func() {
		background.Wait()
		run(t, nil, "docker", "rm", "--force", h.container)
		if t.Failed() {
			t.Logf("the logs of Kubernetes are in %s, and those of the pods in %[1]s/logs", state)
		} else if err := os.RemoveAll(state); err != nil {
			t.Error(err)
		}
	})
	run(t, nil, "mkdir", state+"/logs")
	run(t, nil, "cp", "testdata/kubernetes.sh", state)
	run(t, nil, "docker", "run", "--detach", "--name", h.container, "--init", "--hostname", "localhost",
		"--network", "none", "--cgroupns", "private", "--memory", "6g", "--tmpfs", "/run:exec", "--tmpfs", "/tmp", "--tmpfs", "/root",
		"--security-opt", "seccomp=unconfined", "--security-opt", "apparmor=unconfined",
		"--cap-add", "SYS_ADMIN", "--cap-add", "NET_ADMIN", "--cap-add", "SYS_PTRACE", "--cap-add", "DAC_READ_SEARCH",
		"-v", state+":/state", "-v", h.binaries+":/kube:ro", "-v", h.archive+":/images.tar:ro", "-v", miwnode()+":/usr/local/bin/miwnode:ro",
		"-v", h.helm+":/usr/local/bin/helm:ro", "-e", "KUBECONFIG=/state/kubeconfig", "-e", "MIW_IMAGE="+h.image, "-e", fmt.Sprint("MIW_DNS_CACHE=", dnsCache),
		"-e", "MIW_FEATURE_GATES="+strings.Join(featureGates, ","), h.hostImage, "sh", "-c", "exec timeout 2h bash /state/kubernetes.sh >/state/start.log 2>&1")
	poll(t, "Kubernetes to start", time.Second, 5*time.Minute, func() error {
		if run(t, nil, "docker", "inspect", "-f", "{{.State.Running}}", h.container) != "true" {
			t.Fatalf("Kubernetes has exited:\n%s", read(t, state+"/start.log"))
		}
		return h.get("namespaces/default/serviceaccounts/default", new(any))
	})
	background.Go(func() { h.keepLogs(t.Context()) })
	return h
}

// get reads an object of the core API. Polling with kubectl would take much of the processor.
func (h *kubeHost) get(path string, into any) error {
	resp, err := h.api.Get("http://localhost/api/v1/" + path)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return errors.New(resp.Status)
	}
	return json.NewDecoder(resp.Body).Decode(into)
}

// keepLogs links the log of each container into logs/, because the kubelet removes it with its pod.
func (h *kubeHost) keepLogs(ctx context.Context) {
	for tick := time.Tick(200 * time.Millisecond); ctx.Err() == nil; <-tick {
		paths, _ := filepath.Glob(h.state + "/pods/*/*/*.log") // the pattern is valid
		for _, path := range paths {
			name := strings.ReplaceAll(strings.TrimPrefix(path, h.state+"/pods/"), "/", "_")
			_ = os.Link(path, h.state+"/logs/"+name) // most exist already
		}
	}
}

// history returns the output of every container that has run in a namespace, in pods whose names have the prefix.
func (h *kubeHost) history(t *testing.T, namespace, prefix string) history {
	logs := history{}
	paths, _ := filepath.Glob(h.state + "/logs/" + namespace + "_" + prefix + "*") // the pattern is valid
	for _, path := range paths {
		var log strings.Builder
		for line := range strings.Lines(read(t, path)) {
			_, text, _ := strings.Cut(line, " F ") // after the runtime's prefix
			log.WriteString(text)
		}
		logs[filepath.Base(path)] = log.String()
	}
	return logs
}
