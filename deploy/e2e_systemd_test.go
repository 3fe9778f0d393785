//go:build e2e

package deploy

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

// TestE2ESystemd runs miwnode.service and the commands of docs/deploy.md under systemd.
func TestE2ESystemd(t *testing.T) {
	image := hostImage(t)
	t.Run("embedded", func(t *testing.T) {
		t.Parallel()
		dir, slow := t.TempDir(), t.TempDir()
		buildReadmeProgram(t, dir)
		buildReadmeProgram(t, slow, slowDrain...)
		if err := os.Rename(filepath.Join(slow, "app"), filepath.Join(dir, "slow")); err != nil {
			t.Fatal(err)
		}
		c := &systemdCluster{hosts: bootHosts(t, image, dir, 3)}
		c.hosts.sh(t, documented(t, "deploy.md", "An embedded node under systemd")[0])
		c.firstStart(t, 0)
		c.scenario(t, "reload is refused", func(t *testing.T) { c.owner.sh(t, "! systemctl reload miwnode") })
		c.scenario(t, "backup and recover", func(t *testing.T) {
			c.recoverSurvivor(t)
			c.hosts.awaitWork(t)
			c.hosts.awaitReport(t) // the schedule first warns of the due times that the recovery skipped
		})
		c.commonScenarios(t, "install slow /usr/local/bin/app")
	})
	t.Run("command", func(t *testing.T) {
		t.Parallel()
		c := &systemdCluster{hosts: bootHosts(t, image, t.TempDir(), 3)}
		for _, h := range c.hosts {
			h.configure(t, "work", mailerCommand)
		}
		c.firstStart(t, 95*time.Second) // systemd's default timeout is 90 s
		c.scenario(t, "reload", c.reload)
		c.scenario(t, "invalid configuration", c.invalidConfiguration)
		c.commonScenarios(t, "echo DRAIN=20 >> /etc/miwnode/env")
	})
	t.Run("hardening", func(t *testing.T) { testHardening(t, image) })
	t.Run("restart in place", func(t *testing.T) { testRestartInPlace(t, image) })
}

// testRestartInPlace lets two clusters of one node meet. The loser rejoins without a restart of
// its unit, and goes on reporting to systemd.
func testRestartInPlace(t *testing.T, image string) {
	hosts := bootHosts(t, image, t.TempDir(), 2)
	defer hosts.logIfFailed(t)
	hosts.sh(t, replace(t, documented(t, "deploy.md", "systemd")[0], "MIW_JOIN=miwnode.internal", "MIW_BOOTSTRAP_EXPECT=1")+"systemctl start miwnode")
	hosts.sh(t, "echo MIW_JOIN=miwnode.internal >> /etc/miwnode/env; systemctl restart --no-block miwnode")
	await(t, "a node to rejoin", func() error {
		hosts.sh(t, "miwnode rejoin"+unitDataDir+" || true")
		if hosts.history(t).records("restarting to join the cluster as an empty node") == nil {
			return errors.New("no cluster has lost")
		}
		return nil
	})
	for _, h := range hosts {
		h.awaitUnit(t, "ActiveState=active", "StatusText=ready", "NRestarts=0")
	}
}

const (
	mailerCommand = `Environment="MIW_SINGLETON=mailer=sh /srv/mailer.sh"`
	unitDataDir   = " --data-dir /var/lib/miwnode"
)

// systemdCluster is three hosts that go through one scenario after the other.
type systemdCluster struct {
	hosts   systemdHosts
	owner   systemdHost // of the singleton, when the scenario began
	since   time.Time   // when the scenario or its fault began
	mayWarn bool        // the scenario is not graceful, or ends the quorum
}

// scenario runs act, waits for the work to continue, and checks the logs.
func (c *systemdCluster) scenario(t *testing.T, name string, act func(*testing.T)) {
	usable := true
	t.Run(name, func(t *testing.T) {
		defer c.hosts.logIfFailed(t)
		c.since, c.mayWarn, usable = time.Now(), false, false
		act(t)
		c.owner, usable = c.hosts.awaitWork(t), true
		logs := c.hosts.history(t)
		logs.checkExclusive(t)
		if logs.repeatedReports() > 0 {
			t.Errorf("a report was written twice: %v", logs.reports())
		}
		for _, r := range logs.warnings(c.since) {
			if !c.mayWarn {
				t.Errorf("%s: %s", r.source, r.line)
			}
		}
		gap, grants := logs.longestGap(c.since)
		t.Logf("longest gap %v in %d grants", gap, grants)
	})
	if !usable {
		t.FailNow()
	}
}

// firstStart installs the unit. The first host reboots, and is then alone for the given time.
func (c *systemdCluster) firstStart(t *testing.T, alone time.Duration) {
	defer c.hosts.logIfFailed(t)
	steps, first := documented(t, "deploy.md", "systemd")[0], c.hosts[0]
	first.sh(t, steps)
	first.awaitUnit(t, "ActiveState=activating", "StatusText=not ready: ")
	first.shutDown(t)
	first.boot(t)
	<-time.After(alone)
	first.awaitUnit(t, "ActiveState=activating", "StatusText=not ready: the node belongs to no cluster yet: 1 of 3", "NRestarts=0")
	c.hosts[1:].sh(t, steps)
	c.owner = c.hosts.awaitWork(t)
}

// commonScenarios runs what applies to both programs. The script slowDown makes the work of a
// host drain for 20 s after its next restart.
func (c *systemdCluster) commonScenarios(t *testing.T, slowDown string) {
	c.scenario(t, "rolling restart", c.rollingRestart)
	c.scenario(t, "reboot", func(t *testing.T) {
		c.owner.shutDown(t)
		c.owner.boot(t)
	})
	c.scenario(t, "fatal error", func(t *testing.T) { c.crash(t, "BUS") })
	c.scenario(t, "SIGKILL", func(t *testing.T) { c.crash(t, "KILL") })
	c.scenario(t, "host killed", func(t *testing.T) {
		c.mayWarn = true
		run(t, nil, "docker", "kill", string(c.owner))
		c.others().awaitWork(t)
		c.owner.boot(t)
	})
	c.scenario(t, "stop and start all", func(t *testing.T) {
		c.mayWarn = true
		for _, h := range c.hosts {
			h.sh(t, "systemctl stop miwnode")
			h.awaitUnit(t, "ActiveState=inactive", "Result=success")
		}
		c.since = time.Now()
		c.hosts.sh(t, "systemctl start --no-block miwnode")
	})
	c.scenario(t, "slow drain", func(t *testing.T) {
		c.others().sh(t, slowDown+"; systemctl restart miwnode")
		c.owner.sh(t, "systemctl restart miwnode") // the work moves to one of the others
		owner := c.hosts.awaitWork(t)
		token, began := slices.Max(c.hosts.history(t).mails()), time.Now()
		owner.sh(t, "systemctl restart miwnode")
		if took := time.Since(began); took < 19*time.Second || !slices.Contains(c.hosts.history(t).printed("drained with token"), token) {
			t.Errorf("the restart took %v, and the run with token %d did not drain for 20s", took, token)
		}
	})
}

func (c *systemdCluster) others() systemdHosts {
	return slices.DeleteFunc(slices.Clone(c.hosts), func(h systemdHost) bool { return h == c.owner })
}

func (c *systemdCluster) rollingRestart(t *testing.T) {
	for range 3 {
		c.hosts.sh(t, documented(t, "deploy.md", "systemd")[1]+"miwnode health --ready"+unitDataDir)
	}
}

func (c *systemdCluster) reload(t *testing.T) {
	pid := c.owner.sh(t, "systemctl show miwnode -p MainPID; systemctl reload miwnode")
	c.owner.await(t, "journalctl -u miwnode | grep 'reload finished'")
	c.owner.awaitUnit(t, pid)
}

func (c *systemdCluster) invalidConfiguration(t *testing.T) {
	c.owner.configure(t, "invalid", "Environment=MIW_SESSION_TTL=soon")
	c.owner.sh(t, "! systemctl restart miwnode")
	c.owner.awaitUnit(t, "ActiveState=failed", "ExecMainStatus=2", "NRestarts=0")
	c.owner.configure(t, "invalid")
	c.owner.sh(t, "systemctl start miwnode")
}

// crash sends a signal to the owner's node, and waits for systemd to restart it.
func (c *systemdCluster) crash(t *testing.T, signal string) {
	pid := c.owner.sh(t, "systemctl reset-failed miwnode; systemctl show miwnode -P MainPID")
	at, err := time.Parse(time.RFC3339Nano, c.owner.sh(t, "date -u +%FT%T.%NZ; kill -"+signal+" "+pid))
	if err != nil {
		t.Fatal(err)
	}
	c.since, c.mayWarn = at, true
	c.owner.awaitUnit(t, "NRestarts=1")
}

func (c *systemdCluster) recoverSurvivor(t *testing.T) {
	c.mayWarn = true
	steps := documented(t, "recovery.md", "Under systemd")
	c.owner.sh(t, steps[0]+"miwnode inspect miw.backup")
	c.others().sh(t, "systemctl stop miwnode; rm -r /var/lib/miwnode")
	c.owner.awaitUnit(t, "ActiveState=active", "StatusText=not ready: no leader")
	c.owner.sh(t, steps[1])
	c.others().sh(t, "systemctl start miwnode")
}
