//go:build e2e

package deploy

import (
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"testing"
)

// systemdHost is the name of a container that runs systemd.
type systemdHost string

type systemdHosts []systemdHost

// bootHosts starts n hosts that the name miwnode.internal resolves to. Their working directory
// has the contents of dir, and the files that docs/deploy.md installs.
func bootHosts(t *testing.T, image, dir string, n int) (hosts systemdHosts) {
	run(t, nil, "sh", "-ec", `
		"$2" keygen --out "$1/secret"
		install -D miwnode.service "$1/deploy/miwnode.service"
		install "$2" testdata/systemd/* ../examples/worker/ticker.sh ../examples/worker/ticker.wasm "$1"
		chmod 755 "$1"`, "sh", dir, miwnode())
	network := "miwnode-systemd-" + strings.ToLower(rand.Text()[:6])
	run(t, nil, "docker", "network", "create", "--internal", network)
	t.Cleanup(func() { run(t, nil, "docker", "network", "rm", network) })
	for i := range n {
		name := fmt.Sprint(network, "-", i)
		t.Cleanup(func() { run(t, nil, "docker", "rm", "--force", "--volumes", name) })
		run(t, nil, "docker", "create", "--name", name, "--network", network, "--network-alias=miwnode.internal",
			"--cgroupns=private", "--cap-add=SYS_ADMIN", "--security-opt=seccomp=unconfined", "--env=container=docker",
			"--security-opt=apparmor=unconfined", // Docker's profile denies the mounts of boot.sh and systemd
			"--cap-add=SYS_PTRACE",               // needrestart reads /proc/PID/exe of other users
			"--stop-signal=SIGRTMIN+3", "--tmpfs=/run", "--tmpfs=/tmp", "--volume=/var", "--volume="+dir+":/srv", "--workdir=/srv",
			image, "sh", "boot.sh")
		hosts = append(hosts, systemdHost(name))
		hosts[i].boot(t)
		hosts[i].configure(t, "log", "Environment=MIW_LOG_FORMAT=json MIW_LOG_LEVEL=debug", "LogRateLimitIntervalSec=0")
	}
	return hosts
}

func (h systemdHost) boot(t *testing.T) {
	t.Helper()
	run(t, nil, "docker", "start", string(h))
	h.await(t, "systemctl is-active multi-user.target")
}

func (h systemdHost) shutDown(t *testing.T) { run(t, nil, "docker", "stop", "-t", "120", string(h)) }

func (h systemdHost) sh(t *testing.T, script string) string {
	t.Helper()
	return run(t, nil, "docker", "exec", string(h), "sh", "-ec", script)
}

// await repeats a script until it succeeds.
func (h systemdHost) await(t *testing.T, script string) {
	t.Helper()
	await(t, script, func() error {
		_, err := try(nil, "docker", "exec", string(h), "sh", "-ec", script)
		return err
	})
}

// configure replaces a drop-in file of the unit.
func (h systemdHost) configure(t *testing.T, name string, settings ...string) {
	t.Helper()
	h.sh(t, fmt.Sprintf("install -D -m 0644 /dev/stdin /etc/systemd/system/miwnode.service.d/%s.conf <<'EOF'\n[Service]\n%s\nEOF\nsystemctl daemon-reload",
		name, strings.Join(settings, "\n")))
}

// awaitUnit waits until the unit has properties that begin with the given texts.
func (h systemdHost) awaitUnit(t *testing.T, properties ...string) {
	t.Helper()
	await(t, strings.Join(properties, " "), func() error {
		all := "\n" + h.sh(t, "systemctl show miwnode -p ActiveState,StatusText,MainPID,NRestarts,ExecMainStatus,Result")
		for _, p := range properties {
			if !strings.Contains(all, "\n"+p) {
				return errors.New(all)
			}
		}
		return nil
	})
}

func (hosts systemdHosts) sh(t *testing.T, script string) {
	t.Helper()
	for _, h := range hosts {
		h.sh(t, script)
	}
}

func (hosts systemdHosts) history(t *testing.T) history {
	logs := history{}
	for _, h := range hosts {
		logs[string(h)] = h.sh(t, "journalctl --all -o cat -u miwnode")
	}
	return logs
}

// awaitWork waits until all hosts are ready and one has sent another mail. It returns that host.
func (hosts systemdHosts) awaitWork(t *testing.T) systemdHost {
	t.Helper()
	for _, h := range hosts {
		h.awaitUnit(t, "ActiveState=active", "StatusText=ready")
	}
	logs := hosts.history(t)
	before := len(logs.mails())
	await(t, "the work to continue", func() error {
		if logs = hosts.history(t); len(logs.mails()) == before {
			return errors.New("no mail was sent")
		}
		return nil
	})
	grants := logs.records("lease acquired")
	return systemdHost(grants[len(grants)-1].source)
}

// awaitReport waits until the schedule has run once more.
func (hosts systemdHosts) awaitReport(t *testing.T) {
	t.Helper()
	before := len(hosts.history(t).reports())
	await(t, "the schedule to continue", func() error {
		if len(hosts.history(t).reports()) == before {
			return errors.New("no report was written")
		}
		return nil
	})
}

// logIfFailed logs the end of each journal if the test has failed.
func (hosts systemdHosts) logIfFailed(t *testing.T) {
	if !t.Failed() {
		return
	}
	for _, h := range hosts {
		out, err := try(nil, "docker", "exec", string(h), "sh", "-c", "journalctl --all -o cat -u miwnode | grep -v DEBUG | tail -n 20")
		t.Logf("%s (error: %v):\n%s", h, err, out)
	}
}
