//go:build e2e

// This file has what make kubernetes and make systemd share. Both need root and Docker.

package deploy

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"
)

// hostImage returns a Debian image with systemd and a container runtime. It builds the image
// from packages if Docker does not have it yet.
func hostImage(t *testing.T) string {
	const system = "--variant=minbase --include=containerd,runc,containernetworking-plugins," +
		"iptables,iproute2,procps,openssl,mount,systemd,systemd-sysv,dbus,perl,needrestart bookworm"
	run(t, nil, "docker", "version")
	image := fmt.Sprintf("miwnode-e2e-host:%.6x", sha256.Sum256([]byte(system)))
	if _, err := try(nil, "docker", "image", "inspect", image); err != nil {
		install(t, image, `
			command -v debootstrap || { apt-get update && apt-get install -y debootstrap; }
			debootstrap `+system+` "$1"
			tar -C "$1" --exclude='*.deb' -c . | docker import - "$2"`, t.TempDir(), image)
	}
	return image
}

// install runs a script that may take a long time.
func install(t *testing.T, what, script string, args ...string) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Fatalf("building %s needs root: run make with sudo", what)
	}
	t.Logf("building %s; later runs reuse it", what)
	cmd := exec.CommandContext(t.Context(), "bash", append([]string{"-eo", "pipefail", "-c", script, "install"}, args...)...)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("building %s: %v\n%s", what, err, out)
	}
}

// slowDrain edits the README's program so that its singleton runs until it is asked to drain,
// and then for another 20 s, which is twice the TTL. It logs "working" throughout, so that an
// overlap shows even if it is killed.
var slowDrain = []string{
	`"log"`, `"log"; "time"`,
	"return nil // runs again", `
		for left := 200; left > 0; {
			select {
			case <-ctx.Done():
				return context.Cause(ctx)
			case <-time.After(100 * time.Millisecond):
				app.Logger().Info("working", "token", l.Token())
				log.Println("sending mail with fencing token", l.Token())
			}
			select {
			case <-l.Draining():
				left--
			default:
			}
		}
		log.Println("drained with token", l.Token())
		return nil //`,
}

// warnings returns the warnings and errors that were logged after since.
func (h history) warnings(since time.Time) []record {
	return h.filter(func(r record) bool { return r.Time.After(since) && (r.Level == "WARN" || r.Level == "ERROR") })
}

// longestGap returns the longest time after since that the singleton had no owner, and how often
// it was acquired. A gap begins at the last record of the former owner, or at since if that is
// later, so since should be the time of the fault.
func (h history) longestGap(since time.Time) (longest time.Duration, grants int) {
	last := map[uint64]time.Time{}
	for _, r := range h.records("lease acquired", "run started", "working", "run returned", "lease released", "lease lost") {
		last[r.Token] = r.Time
	}
	var former uint64
	for _, r := range h.records("lease acquired") {
		if r.Time.After(since) {
			longest = max(longest, min(r.Time.Sub(last[former]), r.Time.Sub(since)))
			grants++
		}
		former = r.Token
	}
	return longest.Round(time.Millisecond), grants
}

// pauses returns each time of over a second in which the singleton did not log "working", and that
// ended after since.
func (h history) pauses(since time.Time) (all []time.Duration) {
	runs := h.records("working")
	for i := 1; i < len(runs); i++ {
		if pause := runs[i].Time.Sub(runs[i-1].Time); runs[i].Time.After(since) && pause > time.Second {
			all = append(all, pause.Round(100*time.Millisecond))
		}
	}
	return all
}
