//go:build e2e

package deploy

import (
	"bytes"
	"cmp"
	"debug/buildinfo"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"
)

// TestE2EDist installs the files that make dist has built, and the Go modules, as docs/install.md
// describes. Each installation must report its version and run work under a lease.
func TestE2EDist(t *testing.T) {
	// The release that the changelog begins with, and the version of the files, which may precede it.
	release := regexp.MustCompile(`(?m)^## (\d\S+)`).FindStringSubmatch(read(t, "../CHANGELOG.md"))[1]
	archive := distFile(t, "miwnode_*_linux_"+runtime.GOARCH+".tar.gz")
	version := strings.Split(filepath.Base(archive), "_")[1]
	tag, _ := try(nil, "git", "describe", "--tags", "--exact-match", "--match", "v[0-9]*")
	if want := cmp.Or(os.Getenv("VERSION"), strings.TrimPrefix(tag, "v")); want != "" && version != want {
		t.Fatalf("the files have version %s, want %s", version, want)
	} else if want == "" && !strings.HasPrefix(version, release+"-dev.") {
		t.Fatalf("the files of an untagged commit have version %s, want %s-dev.*", version, release)
	}
	run(t, nil, "sh", "-c", "cd ../dist && sha256sum --check --strict SHA256SUMS")
	unpacked := t.TempDir()
	run(t, nil, "tar", "-xf", archive, "-C", unpacked, "--strip-components=1")
	binary := filepath.Join(unpacked, "miwnode")

	t.Run("archive", func(t *testing.T) { checkBinary(t, binary, version) })
	t.Run("licenses", func(t *testing.T) { testLicenses(t, unpacked) })
	t.Run("wheel", func(t *testing.T) { testWheel(t, binary, version) })
	t.Run("chart", func(t *testing.T) { testPackagedChart(t, version) })
	t.Run("deb", func(t *testing.T) { testDebianPackage(t, version) })
	t.Run("modules", func(t *testing.T) { testGoModules(t, release) })
	t.Run("reproducible", func(t *testing.T) { testReproducible(t, version) })
}

func testPackagedChart(t *testing.T, version string) {
	out, err := helm(t, "{podMonitor: {enabled: true}, prometheusRule: {enabled: true}}", "template", "shop", distFile(t, "miwnode-"+version+".tgz"))
	if err != nil {
		t.Fatal(err)
	}
	o := parseObjects(t, out)
	if tag, _, _ := strings.Cut(version, "+"); o.container().Image != "miwnode:"+tag {
		t.Errorf("the image is %s, want the tag %s", o.container().Image, tag)
	}
	if !strings.Contains(o.others["PrometheusRule"], "MiwnodeNoQuorum") {
		t.Error("the chart has no alerts")
	}
}

// distFile returns the absolute path of the only file in dist/ that matches pattern.
func distFile(t *testing.T, pattern string) string {
	t.Helper()
	matches, _ := filepath.Glob("../dist/" + pattern)
	if len(matches) != 1 {
		t.Fatalf("dist/%s matches %q, want one file: run make distcheck", pattern, matches)
	}
	path, err := filepath.Abs(matches[0])
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// printLease is the work of the tests. It prints the key and the token of its lease.
const printLease = `echo "$MIW_KEY $MIW_TOKEN"`

func checkLease(t *testing.T, output, key string) {
	t.Helper()
	if !regexp.MustCompile(`^` + key + ` [1-9]\d*$`).MatchString(output) {
		t.Errorf("the work printed %q, want the key %s and a token", output, key)
	}
}

func checkVersion(t *testing.T, output, version string) {
	t.Helper()
	if !strings.HasPrefix(output, "miwnode v"+version+", ") {
		t.Errorf("miwnode version printed %q, want v%s", output, version)
	}
}

func checkBinary(t *testing.T, binary, version string) {
	t.Helper()
	checkVersion(t, run(t, nil, binary, "version"), version)
	checkLease(t, run(t, startInstalled(t, binary), binary, "exec", "--key", "job", "--", "sh", "-c", printLease), "job")
}

// localNodeEnv returns the variables of a cluster of one node, and of its clients.
func localNodeEnv(t *testing.T) []string {
	dir, err := os.MkdirTemp("", "miw") // t.TempDir can be too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return []string{"MIW_DATA_DIR=" + dir, "MIW_BIND=127.0.0.1:0", "MIW_API=off"}
}

// startInstalled runs a node of binary until the test ends, and returns its variables.
func startInstalled(t *testing.T, binary string) (env []string) {
	env = localNodeEnv(t)
	var log bytes.Buffer
	cmd := exec.Command(binary, "start")
	cmd.Dir, cmd.Env, cmd.Stderr = t.TempDir(), env, &log
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		if err := cmd.Wait(); err != nil || t.Failed() {
			t.Errorf("the node ended with %v:\n%s", err, &log)
		}
	})
	await(t, "the node to be ready", func() error {
		_, err := try(env, binary, "health", "--ready")
		return err
	})
	return env
}

// testLicenses compares the notices of an unpacked archive with the modules in its binary.
func testLicenses(t *testing.T, dir string) {
	info, err := buildinfo.ReadFile(filepath.Join(dir, "miwnode"))
	if err != nil {
		t.Fatal(err)
	}
	want := []string{"Mozilla Public License, version 2.0", "--- COPYRIGHT ---", "--- NOTICE ---", "--- PATENTS ---"}
	for _, module := range info.Deps {
		want = append(want, "Source: https://pkg.go.dev/"+module.Path+"@"+module.Version)
	}
	notices := read(t, filepath.Join(dir, "THIRD_PARTY_LICENSES"))
	for _, text := range want {
		if !strings.Contains(notices, text) {
			t.Errorf("THIRD_PARTY_LICENSES lacks %q", text)
		}
	}
}

func testWheel(t *testing.T, binary, version string) {
	system, venv := cmp.Or(os.Getenv("PYTHON"), "python3"), t.TempDir()
	python := filepath.Join(venv, "bin", "python")
	run(t, nil, system, "-m", "venv", venv)
	run(t, nil, python, "-m", "pip", "install", "--no-index", distFile(t, "*.whl"))
	got := run(t, nil, python, "-I", "-c", `import importlib.metadata; print(importlib.metadata.version("miwnode"))`)
	if want := strings.NewReplacer("-dev.", ".dev", "-rc.", "rc").Replace(version); got != want {
		t.Errorf("the package has version %s, want %s", got, want)
	}
	checkLease(t, run(t, startInstalled(t, binary), python, "-I", "-c", `
import miwnode, miwnode.aio
with miwnode.Client() as client, client.lease("job") as lease:
    print(lease.key, lease.token)`), "job")
}

// testDebianPackage takes the package from installation to purge on a host with systemd.
func testDebianPackage(t *testing.T, version string) {
	dir := t.TempDir()
	run(t, nil, "cp", distFile(t, "*_"+runtime.GOARCH+".deb"), filepath.Join(dir, "miwnode.deb"))
	hosts := bootHosts(t, hostImage(t), dir, 1)
	defer hosts.logIfFailed(t)
	h := hosts[0]
	const stopped = `test "$(systemctl is-active miwnode)" = inactive`

	h.sh(t, "dpkg -i miwnode.deb")
	checkVersion(t, h.sh(t, "/usr/bin/miwnode version"), version)
	h.sh(t, stopped+`
		test "$(systemctl is-enabled miwnode)" = disabled
		cd /usr/share
		ls man/man1/miwnode.1.gz man/man1/miwnode-worker-create.1.gz zsh/vendor-completions/_miwnode fish/vendor_completions.d/miwnode.fish
		bash -ec '. bash-completion/completions/miwnode; complete -p miwnode'`)

	h.sh(t, `
		install -m 0640 -g miwnode secret /etc/miwnode/secret
		echo MIW_BOOTSTRAP_EXPECT=1 >> /etc/miwnode/env
		systemctl enable --now miwnode`)
	h.awaitUnit(t, "ActiveState=active", "StatusText=ready")
	work := "miwnode exec" + unitDataDir + " --key job -- sh -c '" + printLease + "'"
	checkLease(t, h.sh(t, work), "job")

	// dpkg treats a second installation as an upgrade. Ubuntu then runs needrestart in automatic mode.
	const needrestart = "needrestart -l -r a"
	const state = "cat /etc/miwnode/env; systemctl show miwnode -p MainPID,UnitFileState"
	before := h.sh(t, state)
	h.sh(t, "dpkg -i miwnode.deb; "+needrestart)
	if after := h.sh(t, state); after != before {
		t.Errorf("an upgrade changed the configuration or the process from\n%s\nto\n%s", before, after)
	}
	if h.sh(t, "rm /etc/needrestart/conf.d/miwnode.conf; "+needrestart); h.sh(t, state) == before {
		t.Error("needrestart does not restart the node even without the package's exception")
	}
	h.sh(t, "systemctl restart miwnode")
	checkLease(t, h.sh(t, work), "job")

	const kept = "; test -s /var/lib/miwnode/raft.db; test -s /etc/miwnode/secret"
	h.sh(t, "dpkg --remove miwnode; "+stopped+kept+"; test ! -e /usr/bin/miwnode; grep ^MIW_BOOTSTRAP_EXPECT=1 /etc/miwnode/env")
	h.sh(t, "dpkg --purge miwnode"+kept+"; test ! -e /etc/miwnode/env; test ! -L /etc/systemd/system/multi-user.target.wants/miwnode.service")
}

// cloneHead returns a new clone of the checkout, at the same commit.
func cloneHead(t *testing.T) string {
	dir := t.TempDir()
	run(t, nil, "sh", "-ec", `umask 077; git clone -q --no-checkout .. "$1"; git -C "$1" checkout -q -B candidate "$(git rev-parse HEAD)"`, "sh", dir)
	return dir
}

// testGoModules tags a clone and lets Go fetch the modules from it. Go refuses a module whose zip
// file would be too large or have an invalid file name.
func testGoModules(t *testing.T, release string) {
	const module = "github.com/miwnode/miwnode"
	clone, bin := cloneHead(t), t.TempDir()
	run(t, nil, "git", "-C", clone, "tag", "--force", "v"+release)
	run(t, nil, "git", "-C", clone, "tag", "--force", "contrib/gocron/v"+release)
	run(t, nil, "git", "-C", clone, "tag", "--force", "contrib/otel/v"+release)
	env := []string{
		"GIT_CONFIG_COUNT=1", "GIT_CONFIG_KEY_0=url.file://" + clone + ".insteadOf", "GIT_CONFIG_VALUE_0=https://" + module,
		"GIT_ALLOW_PROTOCOL=file", "GOPRIVATE=" + module, "GOBIN=" + bin,
		// These tags must not get into the real module cache, which only supplies the dependencies.
		"GOMODCACHE=" + t.TempDir(), "GOFLAGS=" + os.Getenv("GOFLAGS") + " -modcacherw",
		"GOPROXY=file://" + run(t, nil, "go", "env", "GOMODCACHE") + "/cache/download," + run(t, nil, "go", "env", "GOPROXY"),
	}

	t.Run("go install", func(t *testing.T) {
		run(t, env, "go", "install", "-C", bin, module+"/cmd/miwnode@v"+release)
		checkBinary(t, filepath.Join(bin, "miwnode"), release)
	})
	t.Run("gocron", func(t *testing.T) {
		app := t.TempDir()
		write(t, filepath.Join(app, "main.go"), read(t, "testdata/dist/gocron.go"))
		run(t, env, "go", "-C", app, "mod", "init", "example.com/app")
		run(t, env, "go", "-C", app, "get", module+"/contrib/gocron@v"+release)
		run(t, env, "go", "-C", app, "build", "-mod=mod")
		if got, want := run(t, env, "go", "-C", app, "list", "-m", module), module+" v"+release; got != want {
			t.Errorf("the program uses %s, want %s", got, want)
		}
		checkLease(t, run(t, localNodeEnv(t), filepath.Join(app, "app")), "gocron:job")
	})
	t.Run("otel", func(t *testing.T) {
		app := t.TempDir()
		run(t, env, "go", "-C", app, "mod", "init", "example.com/app")
		run(t, env, "go", "-C", app, "get", module+"/contrib/otel@v"+release)
		run(t, env, "go", "-C", app, "build", module+"/contrib/otel")
	})
}

// testReproducible builds the same files again, with another path, umask and time zone.
func testReproducible(t *testing.T, version string) {
	want := read(t, "../dist/SHA256SUMS")
	var platforms []string
	for _, m := range regexp.MustCompile(`(?m)_(\w+)_(\w+)\.(tar\.gz|zip)$`).FindAllStringSubmatch(want, -1) {
		platforms = append(platforms, m[1]+"/"+m[2])
	}
	clone := cloneHead(t)
	run(t, []string{"TZ=JST-9"}, "sh", "-c", `umask 077; make -C "$@"`, "sh", clone, "dist", "VERSION="+version, "PLATFORMS="+strings.Join(platforms, " "))
	if got := read(t, filepath.Join(clone, "dist", "SHA256SUMS")); got != want {
		t.Errorf("the second build has the checksums\n%s\nthe first has\n%s", got, want)
	}
}
